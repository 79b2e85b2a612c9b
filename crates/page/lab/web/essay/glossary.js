// @ts-check
/** The terms of the essay, in alphabetical order. */

import { h } from '../shell/dom.js';

/** @type {Record<string, string>} */
const TERMS = {
  acceptor: 'In Paxos, a node that makes promises and accepts values.',
  agreement: 'No two nodes decide differently.',
  asynchronous: `Without a bound on the delay of messages or the speed of nodes. A timeout then cannot tell a
    crashed node from a slow one.`,
  'atomic broadcast': 'Another name for total order broadcast.',
  'atomic commit': 'All participants of a transaction commit it, or all abort it.',
  available: 'Every running node answers the requests that reach it.',
  ballot: 'In Paxos, a numbered attempt to have a value chosen.',
  candidate: 'In Raft, a node that is asking for votes.',
  'CAP theorem': 'During a partition, a store cannot both be linearizable and answer at every running node.',
  causal: 'No client sees an effect before its cause. Concurrent writes may appear in any order.',
  chosen: 'In Paxos, a value that a majority has accepted in one ballot.',
  'commit wait': 'Holding back a result until its timestamp is certainly in the past.',
  committed: 'Final: every later leader has this entry at the same index of its log.',
  compensation: 'A transaction that undoes the effect of an earlier step of a saga.',
  concurrent: 'Two operations are concurrent if neither could have influenced the other.',
  conflict: 'Concurrent writes that give one key different values.',
  consensus: 'Nodes propose values and decide on one, with agreement, validity and termination.',
  'consistency model': 'A rule that says which answers a store may give.',
  coordinator: 'The node that collects the votes on a transaction, and announces the decision.',
  'duelling proposers': 'Proposers that keep interrupting each other with higher ballots.',
  'election timeout': 'The time without a message from a leader after which a node tries to become leader.',
  epoch: 'Zab’s word for a term.',
  eventual: 'When writes stop, all copies become equal. There is no deadline.',
  'fencing token': 'A number that grows with each holder of a lock. The resource refuses smaller numbers.',
  FLP: `Fischer, Lynch and Paterson’s result: in an asynchronous system, no deterministic consensus protocol
    guarantees termination if one node may crash.`,
  heartbeat: 'A message that a leader sends regularly, so that the others start no election.',
  idempotent: 'Having the same effect whether it is done once or several times.',
  'in doubt':
    'The state of a participant that has voted yes and does not know the decision. It keeps its locks.',
  isolation: 'The guarantee that others never see a transaction half done.',
  'joint consensus': 'A change of members during which decisions need a majority of the old and of the new.',
  'Lamport timestamp': 'A number above any that its node has seen, with the node’s name to break ties.',
  'last writer wins': 'Of two conflicting writes, the one with the later timestamp stays.',
  leader: 'The node that puts all changes into one order. The others are its followers.',
  lease: 'A right that expires unless its holder renews it.',
  linearizable: `As if there were one copy: each operation takes effect at one moment between its request and
    its answer.`,
  liveness: 'The promise that something is eventually decided.',
  log: 'A numbered list of changes. Nodes that apply the same log have the same data.',
  'log matching': 'If two logs have an entry with the same index and term, they are equal up to that entry.',
  majority: 'More than half of the nodes. Any two majorities share a node. It is the usual kind of quorum.',
  'Multi-Paxos': 'Paxos for each position in a log. A leader prepares once for all positions.',
  'no-op': 'A log entry that changes no data. A new leader commits one, and with it all earlier entries.',
  'partial synchrony': 'The assumption that delays have a bound after some unknown time.',
  partition: 'A network fault that splits the nodes into groups which cannot reach each other.',
  'pre-vote': 'A check of whether a node could win an election, before it starts one and raises its term.',
  primary: 'Viewstamped Replication’s word for the leader.',
  promise: 'An acceptor’s answer that it will accept no lower ballot. It names the last accepted value.',
  proposer: 'In Paxos, a node that tries to have a value chosen.',
  quorum: 'A group of nodes that is large enough to decide without the others.',
  replica: 'One node’s copy of the data.',
  safety: 'The promise that nothing wrong is ever decided.',
  saga: 'A series of local transactions. If one fails, the earlier ones are compensated.',
  sequencer: 'A holder’s proof of its lock: the name, the mode and a fencing token.',
  sequential: 'All operations fit one order that keeps each client’s own order. Real time does not count.',
  serializable: 'Transactions have the same effect as if they had run one at a time, in some order.',
  'split brain': 'Two parts of a cluster that make conflicting decisions, each without the other.',
  'split vote': 'An election in which no candidate gets a majority.',
  stale: 'A read is stale if it misses a write that was acknowledged before the read began.',
  term: 'In Raft, a numbered period that begins with an election. It has at most one leader.',
  termination: 'Every node that does not crash eventually decides.',
  'three-phase commit': `Two-phase commit with a pre-commit phase. A crash does not block it, but a partition
    can make the participants decide differently.`,
  'total order broadcast':
    'All nodes deliver the same messages in the same order. It is equivalent to consensus.',
  'two-phase commit': `A protocol for atomic commit: participants vote, and a coordinator decides. A
    participant that has voted yes must wait for the decision.`,
  'two-phase locking':
    'A way to be serializable: a transaction releases no lock until it has taken them all.',
  validity: 'The decided value is one that a node has proposed.',
  view: 'Viewstamped Replication’s word for a term.',
  'view change': 'The replacement of the primary in Viewstamped Replication.',
};

export function glossary() {
  const rows = Object.entries(TERMS).map(([term, text]) =>
    h('div', {}, h('dt', {}, term), h('dd', {}, text)),
  );
  return h('dl', { class: 'glossary' }, ...rows);
}

/** Returns the definition of a term, if the glossary has it. @param {string} term */
export function definition(term) {
  const name = term.replace(/\s+/g, ' ');
  return (TERMS[name] ?? TERMS[name.toLowerCase()])?.replace(/\s+/g, ' ');
}
