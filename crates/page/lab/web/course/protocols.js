// @ts-check
/** The step on Paxos, Zab and Viewstamped Replication. */

import { ballots } from '../compare/ballots.js';
import { elections } from '../compare/elections.js';
import { Stepper } from '../drawings/stepper.js';
import { omissionNote } from '../shell/notices.js';
import { Protocols } from './tables.js';

/** @typedef {import('./course.js').Scene} Scene */
/** @typedef {Awaited<ReturnType<typeof ballots>>} Ballots */
/** @typedef {Awaited<ReturnType<typeof elections>>} Elections */

/** n1 proposes red, and cannot reach n3. Proposers retry only when the script says so. */
const PAXOS = `synod-script 1
protocol single-paxos
nodes 3
transport datagrams
latency 20ms
disk 2ms
election 5s
at 0ms cut n1 n3
at 10ms propose red on n1
`;
/** n1 is isolated after its Accept has reached n2, and before any node has learned the result. */
const UNNOTICED = 'for 300ms\nat 75ms isolate n1\nat 150ms propose blue on n3';
/** Each Prepare reaches n2 just before the other proposer's Accept. */
const DUEL = 'for 150ms\nat 45ms propose blue on n3\nat 80ms timeout n1';

/**
 * @param {number} common number of phases before the choice
 * @param {...[string, string]} choices label, and the end of the script @returns {Scene['picture']}
 */
function paxos(common, ...choices) {
  const buttons = choices.map(([label, lines], i) => ({
    id: i ? 'other' : 'play',
    label,
    load: () => ballots(`${PAXOS}${lines}\n`, common),
  }));
  return (box, callbacks) => new Stepper(box, { choices: buttons }, callbacks);
}

/** @param {...string} protocols @returns {Scene['picture']} */
function crash(...protocols) {
  const choices = [{ id: 'play', label: 'Crash n1', load: () => elections(protocols) }];
  return (box, callbacks) =>
    new Stepper(box, { choices, note: protocols.join() === 'zab' ? undefined : omissionNote() }, callbacks);
}

/** Lists the new leaders, each with the message that brought x=1 to n2. @param {Elections} elections */
function results({ runs }) {
  return runs
    .map((run) => run.isKept && run.lagging === 'n2' && `${run.winner} ${run.carrier?.name ?? 'none'}`)
    .join();
}

/** @type {Scene[]} */
const SINGLE_DECREE = [
  {
    title: 'Paxos: two phases',
    text: `A **proposer** numbers each attempt with a **ballot**: 1.n1 is round 1 of n1. It collects
      **promises** from **acceptors**, then asks them to accept a value. A node can have both roles.`,
    ask: 'No message of n1 reaches n3. Can red be chosen?',
    answers: ['Yes, two acceptors are enough', 'No, all three must accept'],
    right: 0,
    todo: 'Press “Send Accept”.',
    picture: paxos(1, ['Send Accept', 'for 200ms']),
    holds: (/** @type {Ballots} */ run) => run.chosen === 'red' && run.phases[1].replies[2].kind === 'lost',
    why: () => [
      'A value is **chosen** when a majority has accepted it in one ballot. Red is chosen without n3.',
      'Phase 1 has two purposes. It stops lower ballots, and it finds the values that they may have chosen.',
    ],
  },
  {
    title: 'Paxos: adopting a value',
    text: `Red is chosen, but n1 is cut off before any node knows that. Now n3 wants blue. Its ballot 1.n3 is
      higher than 1.n1: in the same round, the node’s number decides.`,
    ask: 'Which value will n3 ask the acceptors to accept?',
    answers: ['blue, its ballot is higher', 'none, it is refused', 'red'],
    right: 2,
    todo: 'Press “Let n3 propose”.',
    picture: paxos(2, ['Let n3 propose', UNNOTICED]),
    holds: (/** @type {Ballots} */ { phases }) =>
      phases.every((phase) => phase.hasMajority) &&
      phases[2].replies[1].value === 'red' &&
      phases[3].value === 'red',
    why: () => [
      `n2 reports red in its promise. A proposer must adopt the reported value with the highest ballot, so n3
        gives up blue.`,
      `Any two majorities share an acceptor. So every later ballot finds a chosen value, and proposes it
        again.`,
    ],
  },
  {
    title: 'Paxos: duelling proposers',
    text: `n1 and n3 cannot reach each other, so both need n2. Each new Prepare reaches n2 just before the
      other’s Accept. They are **duelling proposers**.`,
    ask: 'What if both always retry at once, with a higher ballot?',
    answers: ['Two values are chosen', 'Perhaps no value is ever chosen', 'The first proposer wins'],
    right: 1,
    shows: /^(?!.*is chosen)/,
    todo: 'Choose what n3 does next. Try both.',
    picture: paxos(5, ['n3 retries at once', `${DUEL}\nat 115ms timeout n3`], ['n3 waits', DUEL]),
    holds: (/** @type {Ballots} */ { phases, chosen }) =>
      phases.filter((phase) => phase.replies[1].kind === 'refused').length === (chosen ? 2 : 3),
    why: (/** @type {Ballots} */ { chosen }) => [
      chosen
        ? `n3 waits, so n1 completes both phases, and ${chosen} is chosen. Retrying at once would prevent
          that.`
        : 'n2 has refused every Accept, and nothing is chosen yet. This can go on for ever.',
      `Real proposers wait for a random time, or elect a leader. In **Multi-Paxos**, the leader runs phase 1
        once for a whole log, and then only phase 2 for each entry.`,
    ],
  },
];

/** @type {Scene[]} */
const LOGS = [
  {
    title: 'One crash, four protocols',
    text: `Four protocols lose their leader at the same moment. n2 lacks the committed write x=1. Time runs
      downwards, and the shaded messages are the key difference.`,
    ask: 'Can x=1 be lost in the change of leader?',
    answers: ['In none of them', 'Only in Multi-Paxos', 'In all but Raft'],
    right: 0,
    todo: 'Press “Crash n1”, and follow x=1.',
    picture: crash('raft', 'multi-paxos', 'zab', 'viewstamped'),
    holds: (run) => results(run) === 'n3 none,n2 Promise,n3 Propose,n2 NewState',
    why: () => [
      `Raft and Zab elect a node that has the write. Multi-Paxos and Viewstamped Replication can pick a node
        that lacks it, and then send it the write.`,
    ],
  },
  {
    title: 'Zab',
    text: `ZooKeeper’s protocol Zab provides **atomic broadcast**: all nodes deliver the same messages in the
      same order, as with a replicated log. Zab calls a term an **epoch**.`,
    ask: 'What does a new Zab leader do before it takes the first write?',
    answers: ['Nothing', 'It asks the clients', 'It copies its log to a majority'],
    right: 2,
    todo: 'Press “Crash n1”.',
    picture: crash('zab'),
    holds: (run) => results(run) === 'n3 Propose',
    why: () => [
      'n3 has the newest log, and wins. It takes writes only after a majority has stored that log.',
      'Raft has no such phase. Its leader repairs the followers’ logs while it already takes writes.',
    ],
  },
  {
    title: 'Viewstamped Replication',
    text: `Here the leader is the **primary**, and a term is a **view**. A **view change** replaces a failed
      primary.`,
    ask: 'n1 is the primary of view 1. Who is the primary of view 2?',
    answers: ['n3, it has the longer log', 'n2, it is next in turn'],
    right: 1,
    todo: 'Press “Crash n1”.',
    picture: crash('viewstamped'),
    holds: (run) => results(run) === 'n2 NewState',
    why: () => [
      `The nodes take turns, so view 2 belongs to n2. It hears from a majority, and continues with the best
        log.`,
    ],
  },
  {
    title: 'Who uses what',
    text: 'The protocols, their key ideas, and the systems that made them known. Each name opens a run.',
    ask: 'Which of them was published first?',
    answers: ['Paxos', 'Raft', 'Viewstamped Replication', 'Zab'],
    right: 2,
    flow: true,
    picture: (box) => new Protocols(box),
    why: () => [
      'Viewstamped Replication was published in 1988, Paxos in 1998, Zab in 2008 and 2011, and Raft in 2014.',
    ],
  },
];

/** Raft's election restriction. It belongs to the step on Raft's rules. @type {Scene} */
export const RESTRICTION = {
  title: 'Who may lead',
  text: `This time all rules are in place. A node refuses to vote for a candidate whose log is behind its own,
    and n2 lacks the committed write x=1.`,
  ask: 'The leader crashes, and n2 is the first to ask for votes. Who wins?',
  answers: ['n2', 'n3', 'nobody'],
  right: 1,
  todo: 'Press “Crash n1”.',
  picture: crash('raft'),
  holds: (run) => results(run) === 'n3 none' && /refused/.test(run.runs[0].exchanges[0].sends[1].detail),
  why: () => [
    `A committed entry is on a majority, so every majority of voters includes a node that has it. Here that is
      n3, and n2 cannot win without its vote.`,
  ],
};

/** @type {Scene} */
const EXTENSIONS = {
  title: 'What production systems add',
  text: `In the Raft paper, a node that is cut off keeps raising its term, and deposes the leader when it
    returns. With **pre-vote**, it first asks whether it could win. Synod also lets it fetch missing
    entries.`,
  ask: 'n2 lacks x=1 again. Can it become the leader now?',
  answers: ['Yes, without x=1', 'Yes, after it has fetched x=1', 'No'],
  right: 1,
  todo: 'Press “Crash n1”.',
  picture: (box, callbacks) => {
    const choices = [{ id: 'play', label: 'Crash n1', load: () => elections(['raft'], true) }];
    return new Stepper(box, { choices }, callbacks);
  },
  holds: (run) => results(run) === 'n2 FetchedLog',
  why: () => [
    `The paper’s rule still holds, because n2 gets its vote only once its log is up to date. Catching up helps
      in a partly broken network, where n2 may be the only node that reaches a majority.`,
  ],
};

/** @type {import('./course.js').Step} */
export const OTHERS = {
  title: 'Paxos, Zab and Viewstamped Replication',
  words: 'Raft has older relatives. The simplest one is Paxos, which agrees on a single value.',
  scenes: [...SINGLE_DECREE, ...LOGS, EXTENSIONS],
  cost: 'All four logs need a majority. With a stable leader, a write takes one round trip.',
  uses: 'Paxos: Chubby, Spanner. Raft: etcd, Consul. Zab: ZooKeeper. Viewstamped Replication: TigerBeetle.',
};
