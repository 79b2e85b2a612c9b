// @ts-check
/** All figures, by their names in the essay and in addresses. */

import { COMMIT_WAIT } from './clocks.js';
import { PROPERTIES } from './consensus.js';
import { FENCING, FROZEN_HOLDER } from './fencing.js';
import { ADVERSARY } from './flp.js';
import { CAUSAL, EVENTUAL, MODELS, SEQUENTIAL } from './histories.js';
import { MARKS } from './marks.js';
import { BROADCAST, LAMPORT } from './ordering.js';
import { ADOPTION, DUELLING, TWO_PHASES } from './paxos.js';
import { FOUR_PROTOCOLS } from './protocols.js';
import { MEMBERS, QUORUMS } from './quorums.js';
import * as raft from './raft.js';
import { PARTITION, SILENCE, STALE_REPLICA } from './replicas.js';
import { COSTS, USERS } from './tables.js';
import * as transfers from './transfers.js';

/** @type {Record<string, import('./figure.js').Plan>} */
export const FIGURES = {
  'stale-replica': STALE_REPLICA,
  silence: SILENCE,
  marks: MARKS,
  partition: PARTITION,
  statement: SEQUENTIAL,
  chat: CAUSAL,
  cache: EVENTUAL,
  models: MODELS,
  timestamps: LAMPORT,
  broadcast: BROADCAST,
  properties: PROPERTIES,
  quorums: QUORUMS,
  election: raft.ELECTION,
  'split-vote': raft.SPLIT_VOTES,
  replication: raft.REPLICATION,
  'power-failure': raft.SYNC,
  'deposed-leader': raft.DEPOSED_LEADER,
  restriction: raft.RESTRICTION,
  'inherited-entry': raft.INHERITED_ENTRIES,
  members: MEMBERS,
  ballot: TWO_PHASES,
  adoption: ADOPTION,
  duel: DUELLING,
  'four-protocols': FOUR_PROTOCOLS,
  users: USERS,
  adversary: ADVERSARY,
  'pre-vote': raft.PRE_VOTE,
  'frozen-holder': FROZEN_HOLDER,
  fencing: FENCING,
  'no-protocol': transfers.NO_PROTOCOL,
  'two-phases': transfers.TWO_PHASE_COMMIT,
  blocking: transfers.BLOCKING,
  'three-phases': transfers.THREE_PHASE_COMMIT,
  'split-decision': transfers.SPLIT_DECISION,
  saga: transfers.SAGA,
  'one-bank': transfers.AVOIDANCE,
  'replicated-coordinator': transfers.REPLICATED_COORDINATOR,
  approaches: COSTS,
  'commit-wait': COMMIT_WAIT,
};
