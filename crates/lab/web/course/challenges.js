// @ts-check
/** Seven challenges, each with a goal that the simulator or the checker recognises. */

import { threeNodes } from '../data/script.js';
import { Bank } from './bank.js';
import { Run } from './run.js';
import { Schedule } from './schedule.js';

/** @typedef {import('./course.js').Scene} Scene @typedef {import('./run.js').Plan} RunPlan */
/** @typedef {import('./run.js').View} View @typedef {import('../data/trace.js').Trace} Trace */
/** @typedef {{id:string, title:string, words:string, scenes:Scene[]}} Challenge */

/** @param {string} protocol @param {string} lines */
const cluster = (protocol, lines) => `${threeNodes(protocol, 3)}${lines}`;
const ONE_WRITE = 'at 700ms put x 1 on n1\n';

/** Crashes a node that runs, and restarts one that does not. @type {NonNullable<RunPlan['click']>} */
const toggle = (id, v) => {
  const line = `${v.byId.get(id)?.up ? 'crash' : 'restart'} ${id}`;
  return { label: line, line };
};

/**
 * A cluster that the reader breaks.
 * @param {string} script
 * @param {NonNullable<RunPlan['verbs']>} verbs
 * @param {(trace:Trace) => number|null} [broken] when the goal is reached in a run
 * @param {Partial<RunPlan>} [more]
 * @returns {Scene['picture']}
 */
const playground =
  (script, verbs, broken = () => null, more = {}) =>
  (box, does) =>
    new Run(
      box,
      {
        script,
        from: 0.8,
        at: 1.2,
        logs: true,
        anyTime: true,
        click: toggle,
        verbs,
        until: (trace, now) => {
          const t = broken(trace);
          return t === null ? null : Math.max(t, now) + 0.2e9;
        },
        ...more,
      },
      does,
    );

/**
 * When a promise of the protocol was broken.
 * @param {RegExp} promise
 * @returns {(trace:Trace) => number|null}
 */
const breaks = (promise) => (trace) =>
  trace.header.verdict.violations.find((/** @type {any} */ one) => promise.test(one.promise))?.t ?? null;

/** End of the last read, if the clients' history is not linearizable. @param {Trace} trace */
function staleRead(trace) {
  if (trace.header.verdict.linearizable !== 'no') return null;
  const events = trace.between(0, trace.until).flatMap((chunk) => chunk.events);
  return events.findLast((e) => e.k === 'op' && e.phase === 'ok' && e.f === 'get')?.t ?? null;
}

/** While x = 2 is written, the disks of n2 and n3 are slow. */
const SLOW_WRITE = 'disk n2 stall 1s; disk n3 stall 1s; put x 2 on n1';

/** @param {View} v */
function power(v) {
  const verbs = [{ label: 'Write x = 2', line: SLOW_WRITE }];
  if (v.nodes.some((n) => n.up)) verbs.push({ label: 'Cut the power of all', line: 'crash all' });
  if (v.nodes.some((n) => !n.up)) verbs.push({ label: 'Restart n2 and n3', line: 'restart n2; restart n3' });
  return verbs;
}

/**
 * Faults of the network. An isolated leader gets a slow clock, so that it does not resign before the reader
 * acts.
 * @param {View} v
 */
function network(v) {
  const cut = { label: 'Cut n1 off', line: 'isolate n1; clock n1 rate 0.1' },
    heal = { label: 'Heal the network', line: 'heal; clock n1 rate 1' };
  return [
    v.cuts.size ? heal : cut,
    { label: 'Write x = 2 at n2', line: 'put x 2 on n2' },
    { label: 'Read x at n1', line: 'get x on n1' },
  ];
}

/** Only n2 has voted for n1 and heard of it. n1 is cut off, and its clock runs slowly. */
const TWO_LEADERS = `at 300ms cut n1 n3
at 640ms isolate n1
at 640ms clock n1 rate 0.5
`;

/** n2 no longer waits for n1 when n3 asks it. */
const votes = () => [{ label: 'Let n3 ask for votes', line: 'clock n2 jump 250ms; timeout n3' }];
/** Time passes slowly, so that n1 still leads after some actions. */
const SLOWLY = { from: 0.45, at: 0.645, turn: 0.12, speed: 0.12 };

/** @type {Challenge[]} */
export const CHALLENGES = [
  {
    id: 'lost-write',
    title: 'Lose a committed write',
    words: 'A client was told that its write is done. Make the cluster forget it.',
    scenes: [
      {
        title: 'With all rules',
        text: `Click nodes to crash and restart them, or cut the power of all. Try it for as long as you
          like.`,
        ask: 'Raft does not lose the write. Why?',
        answers: [
          'A majority has it on disk before the client is told',
          'The client sends it again',
          'A crashed node keeps its memory',
        ],
        right: 0,
        free: true,
        picture: playground(cluster('raft', ONE_WRITE), power, undefined, { turn: 0.4 }),
        why: () => [
          'Any new leader needs the votes of a majority, and one of them has the entry on its disk.',
        ],
      },
      {
        title: 'Without a rule',
        text: 'These followers acknowledge an entry before it is on their disks, and the disks are slow.',
        todo: `Write x = 2. Cut the power before the disks are done. Then restart the nodes that do not have
          the entry.`,
        picture: playground(
          cluster('raft/acknowledged_before_sync', ONE_WRITE),
          power,
          breaks(/completeness/),
          { turn: 0.4 },
        ),
        why: () => [
          'n2 and n3 had acknowledged the write from memory. After the power cut, only n1 had it on disk.',
        ],
      },
    ],
  },
  {
    id: 'two-leaders',
    title: 'Elect two leaders',
    words: 'Two leaders in one term would put different entries at the same index. Elect them.',
    scenes: [
      {
        title: 'With all rules',
        text: `n2 has voted for n1, the leader of term 1. Now n1 is isolated. Crash and restart nodes, and let
          n3 ask for votes.`,
        ask: 'There is never a second leader in the same term. Why?',
        answers: [
          'Each node votes once in a term, and remembers it on disk',
          'The nodes have synchronised clocks',
          'n1 notices that it is alone',
        ],
        right: 0,
        free: true,
        picture: playground(cluster('raft', TWO_LEADERS), votes, undefined, SLOWLY),
        why: () => [
          `Two majorities share a node, and this node votes for one candidate only. A later leader has a
            higher term.`,
        ],
      },
      {
        title: 'Without a rule',
        text: 'These nodes forget their vote when they restart. n2 has voted for n1 in term 1.',
        todo: 'Click n2 to crash it, and again to restart it: it forgets. Then let n3 ask for votes.',
        picture: playground(
          cluster('raft/vote_forgotten', TWO_LEADERS),
          votes,
          breaks(/election safety/),
          SLOWLY,
        ),
        why: () => ['The node voted again in the same term, and both candidates had a majority.'],
      },
    ],
  },
  {
    id: 'undecided',
    title: 'Keep Paxos undecided',
    words: 'You are the network. Keep three processes from deciding for 30 moves.',
    scenes: [
      {
        text: 'A red message fixes the result: hold it back until it does no harm. No message may be lost.',
        todo: 'Deliver 30 messages, and stay undecided.',
        picture: (box, does) => new Schedule(box, { goal: 30 }, does),
        why: () => [
          `There is always a next move that keeps both results possible. Real networks do not choose it
            every time.`,
        ],
      },
    ],
  },
  {
    id: 'stale-read',
    title: 'Read stale data',
    words: 'Write x = 2, and then read the old value x = 1.',
    scenes: [
      {
        title: 'With all rules',
        text: 'Cut the leader off, write on the other side, and read at the old leader.',
        ask: 'The old leader does not answer the read. Why?',
        answers: [
          'It asks a majority if it is still the leader',
          'It knows that it is cut off',
          'Reads are only served by followers',
        ],
        right: 0,
        free: true,
        picture: playground(cluster('raft', ONE_WRITE), network, undefined, { turn: 0.8 }),
        why: () => [
          'A leader cannot know that it was replaced. So it confirms each read with a majority, or waits.',
        ],
      },
      {
        title: 'Without a rule',
        text: 'This leader answers reads without asking anybody.',
        todo: 'Cut n1 off. When n2 leads, write x = 2 there, and then read x at n1.',
        picture: playground(cluster('raft/read_unconfirmed', ONE_WRITE), network, staleRead, { turn: 0.8 }),
        why: () => [
          'n1 answered from its own copy. It did not ask whether it still leads, and x = 2 was already done.',
        ],
      },
    ],
  },
  {
    id: 'blocked',
    title: 'Block a two-phase commit',
    words: 'Make both banks hold their locks for more than a second.',
    scenes: [
      {
        text: `Click a machine’s line at the moment of the fault, or use the form. The first messages leave
          at 20 ms, and each takes 30 ms.`,
        todo: 'Find the moment at which a crash of the coordinator blocks both banks.',
        picture: (box, does) =>
          new Bank(
            box,
            {
              protocols: ['2pc'],
              faults: [],
              pause: 2000,
              end: 2000,
              won: ([ladder]) =>
                ladder.spans().some((one) => one.locked.length === 2 && one.end - one.t > 1e9),
            },
            does,
          ),
        why: () => [
          'Both banks have voted yes and have not heard the decision. They may neither commit nor abort.',
        ],
      },
    ],
  },
  {
    id: 'split',
    title: 'Split a three-phase commit',
    words: 'Make one bank commit and the other abort. Nobody has to crash.',
    scenes: [
      {
        text: 'Three-phase commit does not block after a crash, because it takes silence for a crash.',
        todo: 'Cut a bank off at the right moment.',
        picture: (box, does) =>
          new Bank(
            box,
            {
              protocols: ['3pc'],
              faults: [],
              pause: 2500,
              end: 2500,
              won: ([ladder]) => ladder.recording.violations.length > 0,
            },
            does,
          ),
        why: () => [
          `One bank had heard PRECOMMIT and the other had not. Each took the silence for a crash, and
            decided alone.`,
        ],
      },
    ],
  },
  {
    id: 'lost-money',
    title: 'Make money disappear',
    words: 'Take $100 out of bank 1, and let them never arrive at bank 2.',
    scenes: [
      {
        title: 'With two-phase commit',
        text: 'Try it with crashes and partitions.',
        ask: 'The money never disappears. Why?',
        answers: [
          'A bank that has voted yes can still do both: commit or undo',
          'The coordinator cannot crash',
          'Bank 2 pays first',
        ],
        right: 0,
        free: true,
        picture: (box, does) =>
          new Bank(box, { protocols: ['2pc'], faults: [], pause: 2000, end: 2000 }, does),
        why: () => [
          `The vote and both possible results are on the bank’s disk. It waits for the decision, however
            long that takes.`,
        ],
      },
      {
        title: 'Without a protocol',
        text: 'Here the client simply asks one bank after the other.',
        todo: 'Crash the client (the upper line) between the two halves.',
        picture: (box, does) =>
          new Bank(
            box,
            {
              protocols: ['none'],
              faults: [],
              pause: 1000,
              end: 1000,
              won: ([ladder]) => ladder.outcome.missing === Infinity,
            },
            does,
          ),
        why: () => ['Bank 1 has done its half, and nobody is left who knows about the other.'],
      },
    ],
  },
];
