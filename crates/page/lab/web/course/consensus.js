// @ts-check
/** Steps 5 to 7: how nodes agree on a leader and on a log. Scripts name times in the run's own seconds. */

import { lessonOf } from '../data/lessons.js';
import { THREE_NODES, TIMEOUTS_ONLY, silentCrash, threeNodes, withProtocol } from '../data/script.js';
import { leaderOf, view } from '../data/view.js';
import { election, why } from '../sim/story.js';
import { Narration } from './captions.js';
import { elected } from './landing.js';
import { PAUSED_HOLDER } from './lock.js';
import { MAJORITY } from './majority.js';
import { ORDERING } from './ordering.js';
import { run } from './pictures.js';
import { RESTRICTION } from './protocols.js';

/** @typedef {import('./course.js').Step} Step @typedef {import('./course.js').Scene} Scene */
/** @typedef {import('../data/trace.js').Trace} Trace */
/** @typedef {import('./run.js').View} View @typedef {import('./run.js').Plan} RunPlan */

/* 5: leader election */

/** @type {NonNullable<import('./run.js').Plan['click']>} */
function crashLeader(id, v) {
  if (id !== leaderOf(v)?.id) return `${id} does not lead. Click ${leaderOf(v)?.id}.`;
  return { label: `crash ${id}`, line: silentCrash(id).join('; ') };
}

/**
 * Returns the messages of one name that were sent after `t`.
 * @param {Trace} trace @param {number} t @param {string} name
 */
function sentAfter(trace, t, name) {
  return trace.events().filter((e) => e.k === 'send' && e.name === name && e.t >= t);
}

/** Returns lines of a script. @param {string} time @param {string[]} actions */
const at = (time, actions) => actions.map((action) => `at ${time} ${action}\n`).join('');

const BOTH_TIME_OUT = ['timeout n2', 'timeout n3'];
const SPLIT_VOTE = `${THREE_NODES}detect 10s
at 1.2s latency 5ms
${at('1.3s', silentCrash('n1'))}${at('1.66s', BOTH_TIME_OUT)}`;

/** Returns the votes that were refused. @param {Trace} trace */
function refusals(trace) {
  return sentAfter(trace, 1.3e9, 'Vote').filter((e) => /refused/.test(e.detail));
}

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
        script: TIMEOUTS_ONLY,
        from: 1.3,
        at: 1.52,
        topics: ['heartbeats', 'election'],
        click: crashLeader,
        until: elected,
      }),
      holds: (trace, t) => new Set(sentAfter(trace, t, 'RequestPreVote').map((e) => e.from)).size === 1,
      why: (trace) => why(trace, election(trace, Infinity)),
    },
    {
      title: 'Two crashes',
      text: 'n1 is down, and n2 is asking for votes. The cluster has no node to spare.',
      ask: 'n3 crashes before it can vote. What becomes of n2?',
      answers: ['It leads, as the only node left', 'It shuts down', 'It cannot win'],
      right: 2,
      todo: 'Click n3 to crash it.',
      picture: run({
        script: TIMEOUTS_ONLY + at('1.52s', silentCrash('n1')),
        from: 2.1,
        at: 2.28,
        topics: ['election'],
        click: (id) => (id === 'n3' ? { label: 'crash n3', line: 'crash n3' } : 'Click n3.'),
        until: (_, t) => t + 0.3e9,
      }),
      holds: (trace, t) => elected(trace, t) === null && view(trace, t).nodes[1].voted === 'n2',
      why: () => [
        `A leader needs the votes of a **majority** of all nodes, not just of those that answer. n2 cannot
          tell whether the others have crashed, or are cut off from it and have elected a leader of their
          own.`,
      ],
    },
    MAJORITY,
    {
      title: 'A split vote',
      text: `n1 has crashed, and the timeouts of n2 and n3 expire together. Each votes for itself, so neither
        can win this term: a **split vote**.`,
      ask: 'What keeps this from happening in every term?',
      answers: ['Longer timeouts', 'Random timeouts', 'A second vote for each node'],
      right: 1,
      todo: 'Try equal timeouts, and then random ones.',
      picture: run({
        script: SPLIT_VOTE,
        from: 1.66,
        at: 1.68,
        topics: ['election'],
        verbs: () => [
          { label: 'Equal timeouts', script: SPLIT_VOTE + at('2.4s', BOTH_TIME_OUT) },
          { label: 'Random timeouts' },
        ],
        until: (trace, t) => refusals(trace)[2]?.t ?? elected(trace, t),
      }),
      holds: (trace) => refusals(trace).length === trace.header.script.match(/timeout/g)?.length,
      why: (trace) => [
        refusals(trace).length > 2
          ? 'With equal timeouts, the next term splits in the same way, and so would every later one.'
          : 'With random timeouts, one node asked for votes before the other had become a candidate again.',
        'Raft draws a new timeout for each attempt, so a long series of split votes is very unlikely.',
      ],
    },
    ...PAUSED_HOLDER,
  ],
  cost: 'While there is no leader, nobody can write. Three nodes survive one crash, and five survive two.',
  uses: `etcd, Consul and CockroachDB elect their leaders with Raft. Other programs elect theirs with a lock
    in such a store.`,
};

/* 6: log replication */

/** The slow clock keeps n1 from stepping down by itself, which the paper's leader never does. */
const OLD_LEADER = `${THREE_NODES.replace('for 4s', 'for 5s')}at 1.300s isolate n1
at 1.300s clock n1 rate 0.1
at 1.400s put x 9 on n1
at 2.400s put x 2 on n2
`;
const MISSED = `${THREE_NODES}at 1.100s crash n3
at 1.200s put y 1 on n1
at 1.400s put y 2 on n1
`;

/** Returns the moment at which n3 has caught up with n1. @param {Trace} trace @param {number} t */
function caughtUp(trace, t) {
  const { last } = view(trace, t).nodes[0];
  return trace.events().find((e) => e.k === 'commit' && e.n === 'n3' && e.to >= last)?.t ?? null;
}

/** Returns the moment at which a write was answered. @param {Trace} trace @param {string} write */
function answered(trace, write) {
  return new Narration(trace).requests.find((one) => one.asks === `write ${write}`)?.end ?? Infinity;
}

/**
 * Returns the nodes that have an entry on disk.
 * @param {Trace} trace @param {number} t @param {string} label
 */
function disksWith(trace, t, label) {
  return view(trace, t).nodes.filter((n) =>
    n.log.some((entry) => entry[2] === label && entry[0] <= n.durable),
  );
}

/** @type {Step} */
export const REPLICATION = {
  title: 'Replicating a log',
  words: `The leader writes each change into its **log** and sends it to the others. A new entry is
      **committed** once it is on the disks of a majority; only then is the client told.`,
  scenes: [
    {
      title: 'A write',
      text: `Each leader begins with an empty entry (**no-op**). The disk of n3 is slow.`,
      ask: 'When may the leader tell a client that its write is done?',
      answers: ['When it is on its own disk', 'When two of three have it on disk', 'When all three have it'],
      right: 1,
      todo: 'Press “Write x = 5”, and follow entry 3.',
      picture: run({
        script: `${THREE_NODES}at 1.1s disk n3 stall 1s\n`,
        from: 1.1,
        at: 1.16,
        topics: ['replication', 'commits'],
        logs: true,
        verbs: () => [{ label: 'Write x = 5', line: 'put x 5 on n1' }],
        until: (trace) => answered(trace, 'x = 5'),
      }),
      holds: (trace) =>
        disksWith(trace, answered(trace, 'x = 5'), 'x=5')
          .map((n) => n.id)
          .join() === 'n1,n2',
      why: () => [
        'n1 answered when x = 5 was on two disks: its own and that of n2. It did not wait for n3.',
        `Any two majorities share a node. So a future leader needs the vote of a node that has the entry. That
          node refuses a candidate whose log is behind its own.`,
      ],
    },
    {
      title: 'A crash',
      text: 'n3 is down, and has missed two writes. The other two went on.',
      ask: 'n3 comes back. Who finds out which entries it lacks?',
      answers: ['the leader', 'an operator', 'the clients'],
      right: 0,
      todo: 'Click n3 to restart it.',
      picture: run({
        script: MISSED,
        from: 1.7,
        at: 1.8,
        topics: ['replication', 'commits'],
        logs: true,
        click: (id, v) =>
          v.byId.get(id)?.up
            ? `${id} is running already.`
            : { label: `restart ${id}`, line: `restart ${id}` },
        until: caughtUp,
      }),
      holds: (trace, t) =>
        sentAfter(trace, t, 'AppendEntries').some(
          (e) => e.to === 'n3' && /after 2@1, 2 entries/.test(e.detail),
        ),
      why: () => [
        `The leader tracks how far each log matches its own. After the restart of n3, it sent everything that
          follows entry 2.`,
        `Each such message names the index and term of the entry before. A follower that lacks that entry
          refuses, and the leader goes further back.`,
      ],
    },
    {
      title: 'An old leader',
      text: `n1 was cut off while it led, and has still taken x = 9. The others elected a new leader and
        committed x = 2.`,
      ask: 'The network heals. Which entry ends up at index 3 of n1’s log?',
      answers: ['Its own x = 9', 'Both, merged', 'The new leader’s no-op'],
      right: 2,
      shows: /drops x = 9/,
      todo: 'Press “Heal the network”.',
      picture: run({
        script: OLD_LEADER,
        from: 1.2,
        at: 2.9,
        topics: ['commits'],
        logs: true,
        verbs: () => [{ label: 'Heal the network', line: 'heal' }],
        until: (trace) => new Narration(trace).replaced[0]?.t ?? null,
      }),
      holds: (trace, t) => {
        const log = view(trace, trace.until).nodes[0].log.map((entry) => entry[2]);
        return (
          disksWith(trace, t, 'x=9').length === 1 &&
          answered(trace, 'x = 9') > t &&
          log.slice(2).join() === 'no-op,x=2,x=9'
        );
      },
      why: () => [
        `When the network heals, the new leader’s entry 3 replaces x = 9. That entry was on one disk only. It
          was not committed, and its client had no answer.`,
        `No answer does not mean failure. After this picture ends, n1 forwards the waiting request to the new
          leader, which appends it as entry 5.`,
      ],
    },
    ...ORDERING,
  ],
  cost: 'Each write takes one round trip to a majority, and a disk sync there.',
  uses: 'Replicated databases and configuration stores: etcd, Consul, CockroachDB, TiKV.',
};

/* 7: one rule removed */

/** Figure 8 of the Raft paper, with three nodes. The slow clock keeps n3 from starting an election. */
const OLD_ENTRY = `${threeNodes('raft/old_term_counted')}message-bytes 1
at 1s isolate n1
at 1.05s put x 5 on n1
at 1.1s crash n1
at 1.1s heal
at 1335ms isolate n2
at 1335ms clock n3 rate 0.2
at 1430ms crash n2
at 1430ms heal
at 1480ms restart n1
at 1630ms timeout n1
at 1750ms timeout n1
at 2137ms isolate n1
at 2232ms restart n2
at 2382ms timeout n2
at 2502ms timeout n2
`;

/** @param {Trace} trace */
const hasRule = (trace) => trace.header.protocol === 'raft';

/**
 * Returns a scene in which Raft lacks a rule. It plays to the violation that `breaks` names, or with the rule
 * in place to the second `end`.
 * @param {Omit<import('./run.js').Plan, 'until'> & {breaks:RegExp, end:number}} plan
 * @param {Omit<Scene, 'picture'|'why'> & {why:string[], holds:(trace:Trace) => boolean}} scene
 * @returns {Scene}
 */
function withoutRule({ breaks, end, ...plan }, { why, holds, ...words }) {
  const violation = (/** @type {Trace} */ trace) =>
    trace.header.verdict.violations.find((/** @type {any} */ one) => breaks.test(one.promise));
  return {
    ...words,
    shows: /Broken: /,
    todo: 'Continue without the rule. Then run the same faults with it.',
    picture: run({
      ...plan,
      verbs: () => [
        { label: 'Continue without the rule' },
        { label: 'Run with the rule', script: withProtocol(plan.script, 'raft') },
      ],
      until: (trace) => violation(trace)?.t ?? end * 1e9,
    }),
    holds: (trace) => (hasRule(trace) ? trace.header.verdict.safe : !!violation(trace)) && holds(trace),
    why: () => why,
  };
}

/** @type {Step} */
export const RULES = {
  title: 'Why each rule exists',
  words: `Each rule of Raft prevents a way to lose data. Here is Raft with one rule removed, under faults
      that expose the gap.`,
  scenes: [
    withoutRule(
      {
        script: lessonOf('raft/acknowledged_before_sync')?.script ?? '',
        from: 1,
        at: 1.15,
        end: 3,
        topics: ['replication', 'commits'],
        logs: true,
        breaks: /completeness/,
      },
      {
        title: 'Sync, then answer',
        holds: (trace) => hasRule(trace) === (answered(trace, 'x = 5') === Infinity),
        text: 'The missing rule: a follower writes an entry to its **disk** before it acknowledges it.',
        ask: 'The client is told “done”. Then the power fails. Is the write safe?',
        answers: ['Yes, a majority has it', 'No'],
        right: 1,
        why: [
          `Without the rule, the acknowledgements come from memory, which a power failure empties. The client
            is told “done”, and the next leader lacks the write.`,
          'With the rule, n1 waits for another disk. The client is not told “done” before the power fails.',
        ],
      },
    ),
    withoutRule(
      {
        script: lessonOf('raft/vote_forgotten')?.script ?? '',
        from: 0.51,
        at: 0.64,
        end: 1.1,
        topics: ['election'],
        breaks: /election safety/,
      },
      {
        title: 'Remember your vote',
        holds: (trace) =>
          hasRule(trace) !== ['n1', 'n3'].every((id) => new Narration(trace).voters(id, 1).includes('n2')),
        text: 'The missing rule: a node writes its **vote** to disk, and votes once in a term.',
        ask: 'A node votes, crashes, restarts and is asked for its vote again. What can happen?',
        answers: ['Two leaders in one term', 'Nothing bad'],
        right: 0,
        why: [
          'Without the rule, n2 votes twice in term 1: for n1, and after its restart for n3.',
          'Two leaders of one term can put different entries at the same index.',
        ],
      },
    ),
    withoutRule(
      {
        script: OLD_ENTRY,
        from: 1,
        at: 2.135,
        end: 2.9,
        topics: ['replication', 'commits'],
        logs: true,
        breaks: /state-machine/,
      },
      {
        title: 'Count your own term',
        holds: (trace) =>
          disksWith(trace, 2.135e9, 'x=5').length === 2 &&
          new Narration(trace).replaced[0]?.node === 'n3' &&
          view(trace, 2.9e9).nodes[0].committed >= 2 !== hasRule(trace),
        text: `The missing rule: a leader commits by counting only entries of its **own term**. Older ones are
        committed along with them.`,
        ask: 'In term 3, x = 5 from term 1 is on two of three disks. Can it still be replaced?',
        answers: ['No, that is a majority', 'Yes'],
        right: 1,
        why: [
          `n2 lacks x = 5, but its last entry has a later term. Its log counts as newer, so it wins the vote
            of n3 and overwrites x = 5 there.`,
          `With the rule, x = 5 is overwritten too, but n1 has not committed it. n1 waits until a majority has
          its entry of term 3. After that, n2 could not win.`,
        ],
      },
    ),
    RESTRICTION,
  ],
  cost: 'The rules cost one disk sync for each vote and each batch of entries.',
  uses: 'Every implementation of Raft needs them. Synod’s tests remove each, and expect the failure.',
};
