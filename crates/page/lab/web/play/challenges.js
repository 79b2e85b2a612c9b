// @ts-check
/** Seven challenges, each with a goal that the simulator or the checker recognises. */

import { powerCut, threeNodes } from '../data/script.js';
import { leaderOf } from '../data/view.js';
import { Bank } from './bank.js';
import { Game } from './game.js';
import { Run, WAIT, crash, restart } from './run.js';

/**
 * @typedef {{id:string, title:string, goal:string, parts:Part[]}} Challenge
 * @typedef {object} Part
 * @property {string} [title]
 * @property {string} text
 * @property {{ask:string, answers:string[], right:number}} [question] where the goal cannot be reached
 * @property {string} [todo] where it can
 * @property {string[]} [hints] shown one by one on request
 * @property {string} why
 * @property {(box:HTMLElement, report:Report) => Picture} picture
 * @typedef {{open:(moves?:any[]) => Promise<void>, stop?:() => void, lab?:() => string}} Picture
 */
/**
 * Tells where the reader's moves have led. After `missed`, the goal is not reached yet, and after `lost` it
 * cannot be. `open` of the picture shows the same moves again.
 * @typedef {(standing:Standing, moves:unknown[]) => void} Report
 * @typedef {'open'|'missed'|'lost'|'won'} Standing
 */
/** @typedef {import('./run.js').Plan} RunPlan @typedef {import('./run.js').View} View */
/** @typedef {import('../data/trace.js').Trace} Trace */

/** @param {string} protocol @param {string} lines */
const cluster = (protocol, lines) => `${threeNodes(protocol, 3)}${lines}`;
const ONE_WRITE = 'at 700ms put Ann $100 on n1\n';

/**
 * A cluster that the reader breaks.
 * @param {string} script
 * @param {NonNullable<RunPlan['verbs']>} verbs
 * @param {(trace:Trace) => number|null} [broken] when the goal is reached in a run
 * @param {Partial<RunPlan>} [more]
 * @returns {Part['picture']}
 */
function playground(script, verbs, broken = () => null, more = {}) {
  /** @type {RunPlan} */
  const plan = {
    script,
    from: 1.1,
    at: 1.2,
    logs: true,
    topics: ['commits'],
    verbs: (v) => [...verbs(v), WAIT],
    until: (trace, now) => {
      const t = broken(trace);
      return t === null ? null : Math.max(t, now);
    },
    ...more,
  };
  return (box, report) => new Run(box, plan, report);
}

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
  return trace.events().findLast((e) => e.k === 'op' && e.phase === 'ok' && e.f === 'get')?.t ?? 0;
}

/** While $200 is written, the disks of n2 and n3 are slow. */
const SLOW_WRITE = 'disk n2 stall 2s; disk n3 stall 2s; put Ann $200 on n1';

/** @param {View} v */
function power(v) {
  const verbs = [{ label: 'Write $200', line: SLOW_WRITE }];
  if (v.nodes.some((n) => n.up))
    verbs.push({ label: 'Cut the power of all', line: powerCut('all').join('; ') });
  if (v.nodes.some((n) => !n.up)) verbs.push({ label: 'Restart n2 and n3', line: 'restart n2; restart n3' });
  return verbs;
}

/** An isolated leader gets a slow clock, so that it does not resign before the reader acts. */
const CUT = { label: 'Cut n1 off', line: 'isolate n1; clock n1 rate 0.1' };
const HEAL = { label: 'Heal the network', line: 'heal; clock n1 rate 1' };
const WRITE = { label: 'Write $200 at n2', line: 'put Ann $200 on n2' };
const READ = { label: 'Read at n1', line: 'get Ann on n1' };
const CROWN = { label: 'Let n1 lead', line: 'transfer n1' };

/** @param {View} v */
function network(v) {
  const isFirstLeader = leaderOf(v)?.epoch === 1;
  return [v.cuts.size ? HEAL : CUT, WRITE, READ, ...(v.cuts.size || isFirstLeader ? [] : [CROWN])];
}

/** Returns the moves that restart all crashed nodes. @param {View} v */
const restarts = (v) => v.nodes.filter((n) => !n.up).map((n) => restart(n.id));

/**
 * n1 must read while it leads and lacks the $200. If it leads no longer, it has to lead again.
 * @param {View} v
 */
function waysToStaleRead(v) {
  const before = [...restarts(v), ...(v.cuts.size ? [] : [CUT])];
  const healed = [...restarts(v), ...(v.cuts.size ? [HEAL] : []), WAIT, WAIT];
  const rest = [WRITE, WAIT, READ];
  return [
    [...before, ...rest],
    [READ],
    [...before, READ],
    [...before, WRITE, READ],
    [...healed, CUT, ...rest],
    [...healed, CROWN, CUT, ...rest],
  ];
}

/** Only n2 has voted for n1 and heard of it. n1 is cut off, and its clock runs slowly. */
const TWO_LEADERS = `at 300ms cut n1 n3
at 640ms isolate n1
at 640ms clock n1 rate 0.5
`;

/** n2 no longer waits for n1 when n3 asks it. */
const ASK = { label: 'Let n3 ask for votes', line: 'clock n2 jump 250ms; timeout n3' };
const votes = () => [ASK];

/**
 * n2 must forget its vote before n3 asks for it. A crash of n3 keeps it from asking too early.
 * @param {View} v
 */
function waysToTwoLeaders(v) {
  const [n2, n3] = ['n2', 'n3'].map((id) => (v.byId.get(id)?.up ? [crash(id), restart(id)] : [restart(id)]));
  const orders = [
    restarts(v).filter(({ label }) => !label.endsWith('n1')),
    n2,
    [...n2, ...n3],
    [...n3, ...n2],
  ];
  return [...orders, [...n3.slice(0, -1), ...n2, restart('n3')]].flatMap((way) => [
    [...way, ASK],
    [...way, WAIT, ASK],
  ]);
}

/** Time passes slowly, so that n1 still leads after some actions. @type {Partial<RunPlan>} */
const SLOWLY = { from: 0.64, at: 0.645, turn: 0.12, topics: ['election'], logs: false };

/**
 * A transfer that the reader breaks.
 * @param {string} protocol @param {import('./bank.js').Goal['isWon']} [isWon]
 * @returns {Part['picture']}
 */
const bank = (protocol, isWon) => (box, report) => new Bank(box, { protocol, isWon }, report);

/** @type {Challenge[]} */
export const CHALLENGES = [
  {
    id: 'lost-write',
    title: 'Lose a committed write',
    goal: 'Ann was told that her write is done. Make the cluster forget it.',
    parts: [
      {
        title: 'With all rules',
        text: `Click nodes to crash and restart them, or cut the power of all. Try it for as long as you
          like.`,
        question: {
          ask: 'Raft does not lose the write. Why?',
          answers: [
            'The client sends it again after a crash',
            'A majority has it on disk first',
            'A crashed node keeps its memory',
          ],
          right: 1,
        },
        picture: playground(cluster('raft', ONE_WRITE), power, undefined, { turn: 0.4 }),
        why: 'Any new leader needs the votes of a majority, and one of them has the entry on its disk.',
      },
      {
        title: 'Without a rule',
        text: 'These followers acknowledge an entry before it is on their disks, and the disks are slow.',
        todo: 'Get a leader elected that lacks a committed write.',
        hints: [
          'An entry with a dashed frame does not survive a crash.',
          'Write $200. Cut the power once Ann has her answer. Then restart only n2 and n3.',
        ],
        picture: playground(
          cluster('raft/acknowledged_before_sync', ONE_WRITE),
          power,
          breaks(/completeness/),
          { turn: 0.4 },
        ),
        why: `A follower acknowledged the entry from memory, and lost it in a crash. Then a majority lacked
          it.`,
      },
    ],
  },
  {
    id: 'two-leaders',
    title: 'Elect two leaders',
    goal: 'Two leaders in one term would put different entries at the same index. Elect them.',
    parts: [
      {
        title: 'With all rules',
        text: `n2 has voted for n1, the leader of term 1. Now n1 is isolated. Crash and restart nodes, and let
          n3 ask for votes.`,
        question: {
          ask: 'There is never a second leader in the same term. Why?',
          answers: [
            'The nodes have synchronised clocks',
            'n1 notices in time that it is alone',
            'Each node votes once in a term',
          ],
          right: 2,
        },
        picture: playground(cluster('raft', TWO_LEADERS), votes, undefined, SLOWLY),
        why: `Two majorities share a node, and this node votes for one candidate only. A later leader has a
            higher term.`,
      },
      {
        title: 'Without a rule',
        text: 'These nodes forget their vote when they restart. n2 has voted for n1 in term 1.',
        todo: 'Get a second leader elected in term 1.',
        hints: [
          'n3 needs one more vote, from a node that believes it has not voted.',
          'Click n2 to crash it, and again to restart it. Then let n3 ask for votes.',
        ],
        picture: playground(cluster('raft/vote_forgotten', TWO_LEADERS), votes, breaks(/election safety/), {
          ...SLOWLY,
          ways: waysToTwoLeaders,
        }),
        why: 'The node voted again in the same term, and both candidates had a majority.',
      },
    ],
  },
  {
    id: 'undecided',
    title: 'Keep Paxos undecided',
    goal: 'You are the network. Keep three processes from deciding for 30 messages.',
    parts: [
      {
        text: `Each step leads to a state of the whole system. Its oval shows the decisions that are still
          possible.`,
        todo: 'Deliver 30 messages, and keep both 0 and 1 possible.',
        hints: [
          'A value is fixed when a majority has accepted it. Hold back such an Accept.',
          'Let the other proposer time out, and deliver its Prepare first. Then the Accept is refused.',
        ],
        picture: (box, report) => new Game(box, 30, report),
        why: `There is always a next move that keeps both results possible. Real networks do not choose it
            every time.`,
      },
    ],
  },
  {
    id: 'stale-read',
    title: 'Read stale data',
    goal: 'Write $200, and then read the old balance of $100.',
    parts: [
      {
        title: 'With all rules',
        text: 'Try it with partitions and crashes.',
        question: {
          ask: 'A leader that is cut off answers no reads. Why?',
          answers: [
            'It must ask a majority first',
            'It knows about the new leader',
            'Reads are only served by followers',
          ],
          right: 0,
        },
        picture: playground(cluster('raft', ONE_WRITE), network, undefined, { turn: 0.8 }),
        why: 'A leader cannot know that it was replaced. So it confirms each read with a majority, or waits.',
      },
      {
        title: 'Without a rule',
        text: 'This leader answers reads without asking anybody.',
        todo: 'Get the answer $100 after the write of $200 is done.',
        hints: [
          'A leader that hears nothing does not know that it was replaced.',
          'Cut n1 off. Write $200 at n2, and wait for the answer. Then read the balance at n1.',
        ],
        picture: playground(cluster('raft/read_unconfirmed', ONE_WRITE), network, staleRead, {
          turn: 0.8,
          ways: waysToStaleRead,
        }),
        why: `n1 answered from its own copy. It did not ask whether it still leads, and $200 was already
          done.`,
      },
    ],
  },
  {
    id: 'blocked',
    title: 'Block a two-phase commit',
    goal: 'Make both banks hold their locks for more than a second.',
    parts: [
      {
        text: `Click a machine’s line at the moment of the fault, or use the form. The first messages leave
          at 20 ms, and each takes 30 ms.`,
        todo: 'Block both banks.',
        hints: ['A bank that has voted yes may not decide alone.', 'Crash the coordinator at 70 ms.'],
        picture: bank('2pc', ({ spans }) =>
          spans.some((one) => one.locked.length === 2 && one.end - one.t > 1e9),
        ),
        why: 'Both banks have voted yes and have not heard the decision. They may neither commit nor abort.',
      },
    ],
  },
  {
    id: 'split',
    title: 'Split a three-phase commit',
    goal: 'Make one bank commit and the other abort. Nobody has to crash.',
    parts: [
      {
        text: 'Three-phase commit does not block after a crash, because it takes silence for a crash.',
        todo: 'Make the banks decide differently.',
        hints: [
          'A bank that is alone commits only if it has heard “pre-commit”.',
          'Cut bank 2 off at 110 ms.',
        ],
        picture: bank('3pc', ({ outcome }) => /committed, but .* aborted/.test(outcome.says)),
        why: 'The bank that aborted took silence for a crash, and decided alone.',
      },
    ],
  },
  {
    id: 'lost-money',
    title: 'Make money disappear',
    goal: 'Take $100 out of bank 1, and let it never arrive at bank 2.',
    parts: [
      {
        title: 'With two-phase commit',
        text: 'Try it with crashes and partitions.',
        question: {
          ask: 'The money never disappears. Why?',
          answers: [
            'The coordinator cannot crash',
            'Bank 2 pays first',
            'A bank that has voted yes waits for the decision',
          ],
          right: 2,
        },
        picture: bank('2pc'),
        why: `The vote and both possible results are on the bank’s disk. It waits for the decision, however
            long that takes.`,
      },
      {
        title: 'Without a protocol',
        text: 'Here the client simply asks one bank after the other.',
        todo: 'End with a sum of $100.',
        hints: ['Only the client knows that the two steps belong together.', 'Crash the client at 60 ms.'],
        picture: bank('none', ({ outcome }) => /is lost/.test(outcome.says)),
        why: 'Bank 1 has done the debit. Nobody repeats the credit, and nobody compensates the debit.',
      },
    ],
  },
];
