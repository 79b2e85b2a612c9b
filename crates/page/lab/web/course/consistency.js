// @ts-check
/** Steps 1 to 3: what readers of several copies see. Scripts name times in the run's own seconds. */

import { EXAMPLES, SECOND } from '../data/histories.js';
import { TIMEOUTS_ONLY, silentCrash } from '../data/script.js';
import { leaderOf, view } from '../data/view.js';
import { duration } from '../data/words.js';
import { Agreement, OUTCOMES } from './agreement.js';
import { Narration } from './captions.js';
import { elected, valueOfX } from './landing.js';
import { Models } from './models.js';
import { history, run } from './pictures.js';

/** @typedef {import('./course.js').Step} Step */
/** @typedef {import('../data/trace.js').Trace} Trace */

/** @param {string} id */
const example = (id) =>
  structuredClone(/** @type {typeof EXAMPLES[0]} */ (EXAMPLES.find((e) => e.id === id)).held);

/* 1: consensus, a late message, and three faults that look the same */

const TWO_REPLICAS = `synod-script 1
protocol eventual
nodes 2
seed 1
for 4s
transport datagrams
latency 1500ms
election 20s
disk 5ms
at 300ms propose 1 on n1
`;

/** The first answer of a replica after a moment. @param {Trace} trace @param {number} t */
function answerAfter(trace, t) {
  return new Narration(trace).requests.find((request) => request.t >= t)?.answer;
}

/** Moment at which n2 receives the write. @param {Trace} trace */
function arrival(trace) {
  return trace.events().find((e) => e.k === 'state' && e.n === 'n2' && e.s.last > 0)?.t ?? trace.until;
}

/** Returns three ways in which the heartbeats of n1 fail to arrive. @param {import('./run.js').View} v */
function silences(v) {
  // Later messages on the same connection wait behind a delayed one.
  const delays = v.messages.filter((m) => m.from === 'n1').map((m) => `delay m${m.m} 1500ms`);
  // Unlike the paper's leader, n1 would soon step down by itself.
  const keepsLeading = 'clock n1 rate 0.2';
  return [
    { label: 'Split the network', line: `isolate n1; ${keepsLeading}` },
    { label: 'Delay messages', line: [...delays, keepsLeading].join('; ') },
    { label: 'Crash n1', line: silentCrash('n1').join('; ') },
  ];
}

/** @type {Step} */
export const CONSENSUS = {
  title: 'Consensus, and why it is hard',
  words: `Machines that share data must agree: on a value, on a leader, or on whether to commit a transaction.
      This problem is called **consensus**.`,
  scenes: [
    {
      title: 'Three properties',
      text: `**Agreement**: no two nodes decide differently. **Validity**: they decide a value that a node has
        proposed. **Termination**: every node that does not crash decides.`,
      ask: 'Which outcome is consensus?',
      answers: OUTCOMES,
      right: (outcome) => outcome,
      picture: (box, callbacks) => new Agreement(box, callbacks),
      why: (outcome) => [
        `Only ${outcome} has all three properties. A crashed node need not decide, and the most popular
          proposal need not win. A commit has a stricter rule: every node must be for it.`,
        `This course follows “Consistency and Consensus” in Martin Kleppmann’s book Designing Data-Intensive
          Applications: chapter 9, or 10 in the second edition.`,
      ],
    },
    {
      title: 'Copies disagree',
      text: `Data is kept on several machines, so that it survives a failure. A client has written x = 1 at
        n1. The message to n2 is slow.`,
      ask: 'Another client reads x from the copy at n2 now. What does it get?',
      answers: ['1', 'no value', 'an error'],
      right: 1,
      todo: 'Click n2 to read x there.',
      picture: run({
        script: TWO_REPLICAS,
        from: 0.3,
        at: 0.9,
        turn: 0,
        topics: ['replication'],
        inside: valueOfX,
        click: (id) => ({ label: `read x at ${id}`, line: `propose read on ${id}` }),
        until: (trace, t) => (answerAfter(trace, t) === 'no value' ? t : null),
      }),
      holds: (trace, t) => new Narration(trace).requests[0].end < t && arrival(trace) > t,
      why: (trace, t) => [
        `The write was done, but n2 answered a read from its own copy: “${answerAfter(trace, t)}”.`,
        `The message needs another ${duration(arrival(trace) - t)}. Until then the copies disagree, although
          nothing is broken.`,
      ],
    },
    {
      title: 'Crashed, cut off or late?',
      text: `Nodes crash, networks split and lose messages, and messages are late. Here n1 leads, and sends a
        regular **heartbeat** to the others.`,
      ask: 'The heartbeats stop arriving. What does this silence tell n2?',
      answers: ['n1 has crashed', 'The network has split', 'Nothing certain'],
      right: 2,
      todo: 'Try the three faults, and watch n2 and n3.',
      picture: run({
        script: TIMEOUTS_ONLY,
        from: 1.08,
        at: 1.235,
        topics: ['heartbeats', 'election'],
        verbs: silences,
        until: (trace, t) => elected(trace, t) ?? trace.until,
      }),
      holds: (trace, t) => leaderOf(view(trace, elected(trace, t) ?? t))?.id !== 'n1',
      why: (trace, t) => [
        `The others heard no heartbeat, and replaced n1. They do so after each of the three faults. This
          time n1 ${view(trace, t).nodes[0].up ? 'was running all along' : 'had really crashed'}.`,
        `A system is **asynchronous** if messages and nodes can be slow without any bound. A timeout is then
          only a guess, and a protocol must be safe when the guess is wrong.`,
      ],
    },
  ],
  cost: 'Agreement takes messages. Either clients wait for them, or they may read old data.',
  uses: 'A leader (step 5), a value in a log (steps 6 to 8), the commit of a transaction (step 10).',
};

/* 2: a stale read, dragged until it is allowed */

const STALE_READ = example('one-copy');
STALE_READ.operations[2] = {
  ...STALE_READ.operations[2],
  start: 3.4 * SECOND,
  end: 5 * SECOND,
  answer: null,
};

/** @type {Step} */
export const LINEARIZABLE = {
  title: 'Linearizable: as if there were one copy',
  words: `A store is **linearizable** if it behaves as if there were only one copy. Once a write is done,
      every later read returns it, or something newer.`,
  scenes: [
    {
      title: 'A stale read',
      text: `Each bar is an operation, from the request to the answer. Client 1 writes x = 1; clients 2 and
        3 read x.`,
      ask: 'May a linearizable store give client 3 no value?',
      answers: ['Yes, at any time', 'Only if the read begins before the write ends', 'Never'],
      right: 1,
      todo: `Drag client 3’s read to the left until the checker accepts it. With keys: Shift and ← move its
        beginning.`,
      picture: history({
        held: STALE_READ,
        model: 'linearizable',
        goal: 'yes',
        says: { no: '✗ Not linearizable: one copy could not have given the marked answers.' },
      }),
      why: () => [
        `If the write is done when a read begins, a single copy returns 1. “No value” is then a **stale**
          answer, and the store is not linearizable.`,
        `“No value” is allowed only if the read begins before the write is done, and before any read has
          returned 1. The store may then put this read first.`,
      ],
    },
  ],
  cost: `Nodes must talk to each other before they answer. If the network splits, some clients get no answer
    at all: this is the CAP theorem (step 4).`,
  uses: `Leader election, locks and unique constraints: two clients ask for the same thing, and only one may
    get it.`,
};

/* 3: weaker models */

/** Alice's post, Bob's reply and Carol's post, without what Dave sees of Carol's. */
const REPLY = example('reply');
REPLY.operations = REPLY.operations.filter((o) => o.client !== 'dave' || o.key !== 'c');

/** A page at its origin, and the answers of a cache. */
const CACHE = example('converge');
for (const o of CACHE.operations) {
  o.client = o.op === 'put' ? 'origin' : 'cache';
  if (o.op === 'put') o.value = 'new';
  else if (o.answer) o.answer = 'new';
}

/** @type {Step} */
export const WEAKER = {
  title: 'Weaker models: sequential, causal, eventual',
  words: `A **consistency model** says which answers a store may give. Weaker models answer faster, some even
      during a network partition, but readers may see old data.`,
  scenes: [
    {
      title: 'Sequential',
      text: `**Sequential**: all operations fit one order that keeps each client’s own order. Real time does
        not count. Client 1 wrote x = 1. Client 2 then read no value, and later 1.`,
      ask: 'May client 2 read “no value” again after that?',
      answers: ['No', 'Yes, it may be late'],
      right: 0,
      shows: /Not sequential/,
      todo: 'Add that read, and let the checker decide.',
      picture: history({
        held: example('late'),
        model: 'sequential',
        says: {
          no: '✗ Not sequential: client 2 has seen x = 1, and then goes back.',
          yes: '✓ Sequential: the numbers are one order that explains all answers.',
        },
        goal: 'no',
        verb: {
          label: 'Client 2 reads “no value” again',
          change: (held) => {
            const read = held.operations[1];
            held.operations.push({
              ...read,
              id: held.operations.length,
              start: 3 * SECOND,
              end: 3.7 * SECOND,
            });
          },
        },
      }),
      why: () => [
        'The first read may be late: the order can put it before the write.',
        `The second read saw 1, so it follows the write. A third read follows the second in client 2’s own
          order. It cannot go back to “no value”.`,
      ],
    },
    {
      title: 'Causal',
      text: `**Causal**: nobody sees an effect before its cause. Alice posts, Bob reads it and replies.
        Carol posts something of her own.`,
      ask: 'Dave sees Bob’s reply. Which other post must he be able to see?',
      answers: ['Alice’s', 'Carol’s', 'both'],
      right: 0,
      todo: 'Hide Alice’s post from Dave, and let the checker decide.',
      picture: history({
        held: REPLY,
        words: ({ op, value, answer }) => [op === 'put' ? 'posts' : 'sees', value ?? answer ?? 'no post'],
        model: 'causal',
        says: { no: '✗ Not causal: Dave sees the reply, but not the post that it answers.' },
        goal: 'no',
        verb: {
          label: 'Dave does not see Alice’s post',
          change: (held) => {
            for (const o of held.operations) if (o.client === 'dave' && o.key === 'a') o.answer = null;
          },
        },
      }),
      why: () => [
        'Bob’s reply depends on Alice’s post, so whoever sees the reply must be able to see the post.',
        `Carol’s post is **concurrent** with both, so it may appear anywhere. No global order is needed, and a
          causal store stays available during a partition.`,
      ],
    },
    {
      title: 'Eventual',
      text: `**Eventual**: when writes stop, all copies become equal at some time. A page changes at its
        origin, and a cache serves readers.`,
      ask: 'How long may the cache return the old page?',
      answers: ['Not at all', 'Until somebody reads it', 'There is no limit'],
      right: 2,
      todo: 'Make the cache slower, and let the checker decide.',
      picture: history({
        held: CACHE,
        words: ({ op, value, answer }) => [op === 'put' ? 'writes' : 'gives', value ?? answer ?? 'old'],
        model: 'eventual',
        says: { yes: '✓ Eventual consistency allows old answers: it has no deadline.' },
        goal: 'yes',
        verb: {
          label: 'The cache takes a minute longer',
          change: (held) => {
            for (const o of held.operations.slice(-2))
              Object.assign(o, { start: o.start + 60 * SECOND, end: Number(o.end) + 60 * SECOND });
          },
        },
      }),
      why: () => [
        'This model has no deadline. It only promises that the copies become equal after the last write.',
      ],
    },
    {
      title: 'The map',
      text: `Each of Synod’s models lies within the weaker ones: it allows fewer answers. In return it needs
        more coordination, which a network **partition** can prevent.`,
      ask: 'Which models still accept writes on both sides of a partition?',
      answers: ['all four', 'causal and eventual', 'only eventual'],
      right: 1,
      todo: 'Click the models to see what each needs and survives.',
      picture: (box, callbacks) => new Models(box, callbacks),
      holds: (writable) => writable.join() === 'causal,eventual',
      why: () => [
        'Causal and eventual stores accept a write at one node alone. The two stronger ones need a majority.',
      ],
    },
  ],
  cost: `The weaker the model, the more the program has to handle: old data, conflicts, and replies that
    appear before their posts.`,
  uses: 'Causal: comments and chats. Eventual: DNS, caches, social feeds.',
};
