// @ts-check
/** The four replicated logs: users, ideas and terms. */

/**
 * @typedef {{id:string, name:string, use:string, idea:string, leader:string, ask:string, replicate:string,
 * entry:string, epoch:string, follower:string}} About
 */

/** @type {About[]} */
export const PROTOCOLS = [
  {
    id: 'multi-paxos',
    name: 'Multi-Paxos',
    use: 'Chubby, Spanner',
    idea: 'Paxos for each slot of a log. A stable leader prepares once, and then only sends Accept.',
    epoch: 'ballot',
    leader: 'leader',
    follower: 'acceptor',
    ask: 'Prepare, Promise',
    replicate: 'Accept, Accepted',
    entry: 'slot',
  },
  {
    id: 'raft',
    name: 'Raft',
    use: 'etcd, Consul, CockroachDB',
    idea: `One leader replicates its log. Only a node with an up-to-date log gets votes. Made to be
      understood.`,
    epoch: 'term',
    leader: 'leader',
    follower: 'follower',
    ask: 'RequestVote, Vote',
    replicate: 'AppendEntries',
    entry: 'entry',
  },
  {
    id: 'zab',
    name: 'Zab',
    use: 'ZooKeeper',
    idea: `Atomic broadcast, close to Raft. A new leader copies its history to a majority before any new
      write.`,
    epoch: 'epoch',
    leader: 'leader',
    follower: 'follower',
    ask: 'Notification, AckEpoch',
    replicate: 'Propose, Ack, Commit',
    entry: 'transaction (zxid)',
  },
  {
    id: 'viewstamped',
    name: 'Viewstamped Replication',
    use: 'research, TigerBeetle',
    idea: 'The nodes take turns as primary. A view change gives the next one the best log of a majority.',
    epoch: 'view',
    leader: 'primary',
    follower: 'backup',
    ask: 'StartViewChange, DoViewChange',
    replicate: 'Prepare, PrepareOk',
    entry: 'operation (op-number)',
  },
];

/** Paxos on one value: two proposers preempt each other before one of them succeeds. */
export const DUEL_SCRIPT = `synod-script 1
protocol single-paxos
nodes 3
seed 3
for 700ms
latency 20ms..40ms
disk 2ms
election 60ms
heartbeat 10ms
at 200ms propose red on n1
at 240ms propose blue on n3
`;

/** Concepts for which each protocol has its own term. @type {[keyof About, string][]} */
export const WORDS = [
  ['epoch', 'Number that orders the leaders'],
  ['leader', 'Node that orders the commands'],
  ['follower', 'Node that stores copies'],
  ['ask', 'Messages that elect a leader'],
  ['replicate', 'Messages that replicate a command'],
  ['entry', 'Position in the log'],
];

/** @param {string} id */
export function aboutProtocol(id) {
  return PROTOCOLS.find((p) => p.id === id);
}
