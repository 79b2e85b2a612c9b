// @ts-check
/** Steps 5 to 9: how nodes agree on a leader and on a log. Scripts name times in the run's own seconds. */

import { LESSONS } from '../data/lessons.js';
import { THREE_NODES, withProtocol } from '../data/script.js';
import { leaderOf, view } from '../data/view.js';
import { election, why } from '../sim/story.js';
import { elected } from './landing.js';
import { PAUSED_HOLDER } from './lock.js';
import { run } from './pictures.js';

/** @typedef {import('./course.js').Step} Step @typedef {import('./course.js').Scene} Scene */
/** @typedef {import('../data/trace.js').Trace} Trace */
/** @typedef {import('./run.js').View} View @typedef {import('./run.js').Plan} RunPlan */

/* 5: leader election */

/** @param {import('./run.js').NodeView} n */
const termOf = (n) => `term ${n.epoch}`;
const ONE_LEFT = `${THREE_NODES}at 1.500s crash n1\n`;

/** @type {Step} */
export const ELECTION = {
  title: 'Electing a leader',
  words: `In Raft, one node is the **leader** and puts all changes into one order. If the others hear nothing
      from it for a while, they elect a new one by majority.`,
  scenes: [
    {
      title: 'One crash',
      text: `The ring around a node is its **election timeout**. Each message from the leader restarts it.
        Each election begins a new **term**; n1 leads term 1.`,
      ask: 'n1 is about to crash. Who leads next?',
      answers: ['n2', 'n3', 'nobody'],
      right: (trace) => election(trace, Infinity)?.winner ?? 'nobody',
      todo: 'Click the leader to crash it.',
      picture: run({
        script: THREE_NODES,
        from: 0.4,
        at: 1.5,
        inside: termOf,
        click: (id, v) => {
          if (id !== leaderOf(v)?.id) return `${id} does not lead. The leader has two rings.`;
          return { label: `crash ${id}`, line: `crash ${id}` };
        },
        until: elected,
      }),
      why: (trace) => why(trace, election(trace, Infinity)),
    },
    {
      title: 'Two crashes',
      text: 'n1 is down, and one of the other two leads.',
      ask: 'Now the new leader crashes too. What does the last node do?',
      answers: ['It becomes leader', 'It tries, without success', 'It stops'],
      right: 1,
      todo: 'Click the new leader to crash it.',
      picture: run({
        script: ONE_LEFT,
        from: 1.4,
        at: 2.4,
        inside: termOf,
        click: (id, v) => {
          if (id !== leaderOf(v)?.id) return `${id} does not lead. The leader has two rings.`;
          return { label: `crash ${id}`, line: `crash ${id}` };
        },
        until: (_, t) => t + 1.4e9,
      }),
      why: () => [
        `A leader needs the votes of a majority: two of three. One node alone never gets them, however long
          it tries.`,
        `It does not even start an election: first it asks who would vote for it (**pre-vote**), and nobody
          answers.`,
        `Otherwise, two halves of a split network could each elect a leader, and the copies would go
          different ways.`,
      ],
    },
    PAUSED_HOLDER,
  ],
  cost: 'While there is no leader, nobody can write. Three nodes survive one crash, and five survive two.',
  uses: `etcd, Consul and CockroachDB elect their leaders with Raft. Other programs elect theirs with a lock in
    such a store: see “synod lock --help”.`,
};

/* 6: log replication */

const OLD_LEADER = `${THREE_NODES.replace('for 4s', 'for 5s')}at 1.300s isolate n1
at 1.400s put x 9 on n1
at 2.400s put x 2 on n2
`;
const MISSED = `${THREE_NODES}at 1.100s crash n3
at 1.200s put y 1 on n1
at 1.400s put y 2 on n1
`;

/** Moment at which all nodes have committed the same entries. @param {Trace} trace @param {number} t */
function allEqual(trace, t) {
  for (let at = t + 0.1e9; at < trace.until; at += 0.05e9) {
    const v = view(trace, at),
      most = Math.max(...v.nodes.map((n) => n.last));
    if (v.nodes.every((n) => n.up && n.committed === most)) return at + 0.3e9;
  }
  return null;
}

/** @type {Step} */
export const REPLICATION = {
  title: 'Replicating a log',
  words: `The leader writes each change into its **log** and sends it to the others. An entry is **committed**
      once it is on the disks of a majority; only then is the client told.`,
  scenes: [
    {
      title: 'A write',
      text: `Below are all logs, aligned by index. Green entries are committed, and the small number is the
        term. A new leader begins with an empty entry (**no-op**).`,
      ask: 'When may the leader tell a client that its write is done?',
      answers: ['When it is on its own disk', 'When two of three have it on disk', 'When all three have it'],
      right: 1,
      todo: 'Press “Write x = 5”, and follow entry 3.',
      picture: run({
        script: THREE_NODES,
        from: 0.8,
        at: 1.2,
        speed: 0.08,
        logs: true,
        verbs: (v) =>
          v.nodes.some((n) => n.last > 2) ? [] : [{ label: 'Write x = 5', line: 'put x 5 on n1' }],
        until: allEqual,
      }),
      why: () => [
        'Any two majorities share a node. So every future leader’s voters include one that has the entry.',
        `**match** is the last entry that a follower is known to have. **next** is the entry that the leader
          sends next.`,
      ],
    },
    {
      title: 'A crash',
      text: 'n3 is down, and has missed two writes. The other two went on.',
      ask: 'n3 comes back. Who finds out which entries it lacks?',
      answers: ['an operator', 'the leader', 'the clients'],
      right: 1,
      todo: 'Click n3 to restart it.',
      picture: run({
        script: MISSED,
        from: 1,
        at: 1.8,
        speed: 0.15,
        logs: true,
        click: (id, v) =>
          v.byId.get(id)?.up
            ? `${id} is running already.`
            : { label: `restart ${id}`, line: `restart ${id}` },
        until: allEqual,
      }),
      why: () => [
        `With new entries the leader sends the index and term of the entry before. If n3 does not have that
          one, it says so.`,
        'The leader then goes back to the last entry that both have, and sends everything after it.',
      ],
    },
    {
      title: 'An old leader',
      text: `n1 was cut off while it led, and has still taken x = 9. The others elected a new leader and
        committed x = 2.`,
      ask: 'The network heals. What happens to entry 3 of n1’s log?',
      answers: ['It is committed too', 'It is replaced', 'The cluster stops'],
      right: 1,
      todo: 'Press “Heal the network”.',
      picture: run({
        script: OLD_LEADER,
        from: 1.2,
        at: 2.9,
        speed: 0.3,
        logs: true,
        verbs: (v) => (v.cuts.size ? [{ label: 'Heal the network', line: 'heal' }] : []),
        until: allEqual,
      }),
      why: () => [
        `n1 learns of the higher term and becomes a follower. Its entry 3 was on one disk only, so it was
          never committed and may be replaced.`,
        `The client had no answer yet. n1 sends its request again, to the new leader: x = 9 is a new entry
          now.`,
      ],
    },
  ],
  cost: 'Each write takes one round trip to a majority, and a disk sync there.',
  uses: 'Replicated databases and configuration stores: etcd, Consul, CockroachDB, TiKV.',
};

/* 7: one rule removed */

/**
 * A run without a rule: it plays to the loss, and then runs again with the rule in place.
 * @param {string} protocol @param {{title:string, text:string, ask:string, answers:string[], right:number,
 *   why:string[]}} words @returns {Scene}
 */
function withoutRule(protocol, words) {
  const lesson = /** @type {typeof LESSONS[0]} */ (LESSONS.find((one) => one.protocol === protocol)),
    { script, base } = lesson,
    [first] = lesson.steps,
    last = lesson.steps[lesson.steps.length - 1];
  const safe = { label: 'Run it again with the rule', script: withProtocol(script, base) };
  return {
    title: words.title,
    text: words.text,
    ask: words.ask,
    answers: words.answers,
    right: words.right,
    todo: 'Watch what goes wrong. Then press “Run it again with the rule”.',
    picture: run({
      script,
      from: first.t / 1e9,
      at: lesson.pause / 1e9,
      then: last.t / 1e9,
      speed: lesson.speed,
      logs: true,
      says: (v, trace) => saysOfLesson(lesson, v, trace),
      verbs: () => [safe],
      until: (trace) => (trace.header.protocol === base ? last.t : null),
    }),
    why: () => words.why,
  };
}

/** @param {typeof LESSONS[0]} lesson @param {View} v @param {Trace} trace */
function saysOfLesson(lesson, v, trace) {
  if (trace.header.protocol === lesson.base) return 'With the rule, no promise is broken.';
  const step = lesson.steps.findLast(({ t }) => t <= v.t),
    isLost = step === lesson.steps[lesson.steps.length - 1] && trace.header.verdict?.violations.length > 0;
  return `${isLost ? 'Broken: ' : ''}${step?.label ?? ''}`;
}

/** @type {Step} */
export const RULES = {
  title: 'Why each rule exists',
  words: `Each rule of Raft prevents a way to lose data. Here is Raft with one rule removed, in a run that the
      simulator found.`,
  scenes: [
    withoutRule('raft/acknowledged_before_sync', {
      title: 'Sync, then answer',
      text: 'The missing rule: a follower writes an entry to its **disk** before it acknowledges it.',
      ask: `The leader has counted two acknowledgements and told the client “done”. Then the power fails. Is
        the write safe?`,
      answers: ['Yes, a majority has it', 'No'],
      right: 1,
      why: [
        `The acknowledgement came from memory, and a crash empties memory. The client was told “done”, and
          the write is gone.`,
        'With the rule, n1 waits for another disk. The client is not told “done” before the power fails.',
      ],
    }),
    withoutRule('raft/vote_forgotten', {
      title: 'Remember your vote',
      text: 'The missing rule: a node writes its **vote** to disk, and votes once in a term.',
      ask: 'A node votes, crashes, restarts and is asked for its vote again. What can happen?',
      answers: ['Nothing bad', 'Two leaders in one term'],
      right: 1,
      why: ['The node voted twice. Two leaders of one term can put different entries at the same index.'],
    }),
    withoutRule('raft/old_term_counted', {
      title: 'Count your own term',
      text: `The missing rule: a leader commits by counting only entries of its **own term**. Older ones are
        committed along with them.`,
      ask: 'An old entry is on three of five disks. Can it still be replaced?',
      answers: ['No, that is a majority', 'Yes'],
      right: 1,
      why: [
        `Another node can have a last entry of a later term. It wins the election, although it lacks the old
          entry, and overwrites it.`,
        'An entry of the leader’s own term prevents this: no node without it can win any more.',
      ],
    }),
  ],
  cost: 'The rules cost one disk sync for each vote and each batch of entries.',
  uses: 'Real systems have lost data by breaking each of these rules.',
};
