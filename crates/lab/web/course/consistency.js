// @ts-check
/** Steps 1 to 4: what readers of several copies see. Scripts name times in the run's own seconds. */

import { EXAMPLES, SECOND } from '../data/histories.js';
import { duration } from '../data/words.js';
import { valueOfX } from './landing.js';
import { Models } from './models.js';
import { history, run } from './pictures.js';

/** @typedef {import('./course.js').Step} Step */
/** @typedef {import('../data/trace.js').Trace} Trace */

/** All events of a run. @param {Trace} trace */
const eventsOf = (trace) => trace.between(0, trace.until).flatMap((chunk) => chunk.events);
/** @param {string} id */
const example = (id) =>
  structuredClone(/** @type {typeof EXAMPLES[0]} */ (EXAMPLES.find((e) => e.id === id)).held);

/* 1: two replicas and a late message */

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
  const told = trace.header.marks.find((mark) => mark.kind === 'event' && mark.t >= t);
  return told?.label.replace(/^\S+ /, '') ?? '';
}

/** Moment at which n2 receives the write. @param {Trace} trace */
function arrival(trace) {
  return eventsOf(trace).find((e) => e.k === 'state' && e.n === 'n2' && e.s.last > 0)?.t ?? trace.until;
}

/** @type {Step} */
export const COPIES = {
  title: 'Why copies disagree',
  words: `Data is kept on several machines, so that it survives when one of them fails. Each copy learns of a
      change by a message, and messages can be late.`,
  scenes: [
    {
      text: 'A client has written x = 1 at n1. The message to n2 is still on its way.',
      ask: 'Another client reads x at n2 now. What does it get?',
      answers: ['1', 'no value', 'no answer until n1 has replied'],
      right: 1,
      todo: 'Click n2 to read x there.',
      picture: run({
        script: TWO_REPLICAS,
        from: 0.2,
        at: 0.9,
        inside: valueOfX,
        click: (id) => ({ label: `read x at ${id}`, line: `propose read on ${id}` }),
        until: (trace, t) => (/no value/.test(answerAfter(trace, t)) ? arrival(trace) + 0.4e9 : null),
      }),
      why: (trace, t) => [
        `n2 answered from its own copy: “${answerAfter(trace, t)}”.`,
        `The message arrived ${duration(arrival(trace) - t)} later. Until then the copies disagreed, although
          nothing was broken.`,
      ],
    },
  ],
  cost: `To keep copies equal, nodes exchange messages. Either clients wait for them, or they may read old
    data.`,
  uses: 'Every replicated database, cache and file store has to choose.',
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
      text: `Each bar is an operation, from the request to the answer. Client 1 writes x = 1; clients 2 and
        3 read x.`,
      ask: 'Client 3 gets no value. Can this store be linearizable?',
      answers: ['Yes', 'No'],
      right: 1,
      todo: `Drag client 3’s read to the left until the verdict turns green. With keys: Shift and ← move its
        beginning.`,
      picture: history({ held: STALE_READ, model: 'linearizable', goal: 'yes' }),
      why: () => [
        'The read now begins before the write is done, so the store may put the read first.',
        `Before, the write was done when the read began, and a single copy would have returned 1. Such an
          answer is **stale**.`,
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
  words: `A **consistency model** says which answers a store may give. Weaker models answer faster, and during
      a network partition, but readers may see old data.`,
  scenes: [
    {
      title: 'Sequential',
      text: `**Sequential**: all clients see the writes in one order, but perhaps late. Client 1 wrote x =
        1. Client 2 first read no value, and then 1.`,
      ask: 'May client 2 read “no value” again after that?',
      answers: ['Yes, it may be late', 'No'],
      right: 1,
      todo: 'Add that read, and let the checker decide.',
      picture: history({
        held: example('late'),
        model: 'sequential',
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
        `In one order, the write comes before the second read. A later read of the same client cannot go
          back.`,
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
        'Carol’s post is **concurrent**: nobody had read it. It may appear at any time.',
      ],
    },
    {
      title: 'Eventual',
      text: `**Eventual**: when writes stop, all copies become equal at some time. A page changes at its
        origin, and a cache serves readers.`,
      ask: 'How long may the cache return the old page?',
      answers: ['Not at all', 'Until somebody reads it', 'There is no limit'],
      right: 2,
      todo: 'Let the last answer be the old page too, and let the checker decide.',
      picture: history({
        held: CACHE,
        words: ({ op, value, answer }) => [
          op === 'put' ? 'writes' : 'returns',
          `${value ?? answer ?? 'old'} page`,
        ],
        model: 'eventual',
        goal: 'yes',
        verb: {
          label: 'The last answer is the old page too',
          change: (held) => {
            held.operations[held.operations.length - 1].answer = null;
          },
        },
      }),
      why: () => [
        'This model has no deadline. It only promises that the copies become equal after the last write.',
      ],
    },
    {
      title: 'The map',
      text: 'The four models, from strong to weak. A stronger one needs more messages, and survives less.',
      ask: 'Which models still accept writes on both sides of a partition?',
      answers: ['all four', 'causal and eventual', 'only eventual'],
      right: 1,
      todo: 'Click the models to see what each needs and survives.',
      picture: (box, does) => new Models(box, does),
      why: () => [
        'Causal and eventual stores accept a write at one node alone. The two stronger ones need a majority.',
      ],
    },
  ],
  cost: `The weaker the model, the more the program has to handle: old data, conflicts, answers without
    questions.`,
  uses: 'Causal: comments and chats. Eventual: DNS, caches, social feeds.',
};
