// @ts-check
/** The step on Paxos, Zab and Viewstamped Replication. */

import { THREE_NODES, withProtocol } from '../data/script.js';
import { leaderOf } from '../data/view.js';
import { election } from '../sim/story.js';
import { elected } from './landing.js';
import { run } from './pictures.js';
import { Protocols } from './tables.js';

/** @typedef {import('./course.js').Step} Step */
/** @typedef {import('./run.js').Plan} RunPlan */

/** Paxos on one value, which is chosen while n2 is down. */
const ONE_VALUE = `synod-script 1
protocol single-paxos
nodes 3
seed 3
for 2s
latency 20ms..40ms
disk 2ms
election 60ms
heartbeat 10ms
at 100ms crash n2
at 200ms propose red on n1
at 400ms restart n2
`;

/** @param {string} protocol */
const like = (protocol) => withProtocol(THREE_NODES, protocol);

/** @param {string} name what the protocol calls a leader @returns {NonNullable<RunPlan['click']>} */
const crashLeader = (name) => (id, v) =>
  id === leaderOf(v)?.id
    ? { label: `crash ${id}`, line: `crash ${id}` }
    : `${id} is not the ${name}. The ${name} has two rings.`;

/** @type {Step} */
export const OTHERS = {
  title: 'Paxos, Zab and Viewstamped Replication',
  words: `Raft is one of several protocols that keep a log on a majority. They differ in their words, and in
      how a new leader begins.`,
  scenes: [
    {
      title: 'Who uses what',
      text: 'Four protocols, and the systems that made them known.',
      ask: 'Which of them was published first?',
      answers: ['Paxos', 'Raft', 'Viewstamped Replication', 'Zab'],
      right: 2,
      picture: (box) => new Protocols(box),
      why: () => [
        'Viewstamped Replication was published in 1988, Paxos in 1998, Zab in 2011 and Raft in 2014.',
        'The next parts show only the moments in which the others differ from Raft.',
      ],
    },
    {
      title: 'Paxos',
      text: `Paxos agrees on one value. A **proposer** asks a majority to prepare, and then to accept. n1 has
        proposed “red”, while n2 was down.`,
      ask: 'n2 now proposes “green”. Which value do the nodes have after that?',
      answers: ['green', 'red', 'different ones'],
      right: 1,
      todo: 'Click n2 to propose “green”.',
      picture: run({
        script: ONE_VALUE,
        from: 0.19,
        at: 0.5,
        speed: 0.07,
        inside: (n) => n.fields.find(([name]) => name === 'chosen')?.[1] ?? 'no value',
        says: () => '',
        click: (id) =>
          id === 'n2'
            ? { label: 'propose green on n2', line: 'propose green on n2' }
            : `${id} knows the value already. Click n2.`,
        until: (_, t) => t + 0.15e9,
      }),
      why: () => [
        `Before n2 may propose, it asks a majority (**prepare**). Any majority includes a node that has
          accepted “red”, so n2 learns of it and must give up “green”.`,
        `Raft avoids this: only a node that has all committed entries can become leader. **Multi-Paxos**
          repeats Paxos for each place of a log.`,
      ],
    },
    {
      title: 'Zab',
      text: `Zab is ZooKeeper’s protocol, and close to Raft. A term is an **epoch**, and an entry is a
        **transaction**.`,
      ask: 'What does a new leader do before it takes the first write?',
      answers: [
        'Nothing, it starts at once',
        'It makes a majority’s logs equal to its own',
        'It asks the clients',
      ],
      right: 1,
      todo: 'Click the leader to crash it, and watch the messages of the next one.',
      picture: run({
        script: like('zab'),
        from: 0.6,
        at: 1.5,
        speed: 0.2,
        logs: true,
        click: crashLeader('leader'),
        until: elected,
      }),
      why: () => [
        `After the election there is a **synchronisation** phase: the leader brings its history to a
          majority, and each acknowledges it.`,
        'A Raft leader skips this phase. It repairs the followers’ logs while it already takes writes.',
      ],
    },
    {
      title: 'Viewstamped Replication',
      text: 'The leader is called **primary**, and a term is a **view**.',
      ask: 'The primary crashes. Who is the next one?',
      answers: ['The first to time out', 'The next one in a fixed order', 'The one with the longest log'],
      right: 1,
      todo: 'Click the primary to crash it.',
      picture: run({
        script: like('viewstamped'),
        from: 0.6,
        at: 1.5,
        speed: 0.2,
        logs: true,
        click: crashLeader('primary'),
        until: elected,
      }),
      why: (trace) => [
        `The number of the view decides: ${election(trace, Infinity)?.winner ?? 'the next node'} was next in
          the order. There are no votes for a candidate.`,
        'The new primary collects the logs of a majority, and continues with the best one.',
      ],
    },
  ],
  cost: 'All four need a majority, and one round trip for a write.',
  uses: 'Paxos: Chubby, Spanner. Raft: etcd, Consul. Zab: ZooKeeper. Viewstamped Replication: TigerBeetle.',
};
