/** The server's diagnosis for display, and facts about the members. These functions are pure. */

import { count } from './format.js';

/** @typedef {import('./state.js').Cluster} Cluster */
/** @typedef {import('./state.js').Member} Member */

/** The tone of each condition of a cluster, and of each severity of a finding. */
export const TONES = /** @type {Record<string, import('./widgets.js').Tone>} */ ({
  healthy: 'good',
  degraded: 'warning',
  critical: 'bad',
  warning: 'warning',
  info: 'info',
});

/** @param {Member} member */
export const votes = ({ part }) => part === 'voter' || part === 'leaving';

/** Returns the leader of the highest term that a reachable member knows. @param {Cluster} cluster */
export function leaderOf({ members }) {
  const [newest] = members
    .filter(({ status }) => status?.leader)
    .sort((a, b) => b.status.term - a.status.term);
  return members.find(({ id }) => id === newest?.status['leader-id']);
}

/**
 * Returns the number of committed entries that a member has not applied.
 * @param {Cluster} cluster @param {Member} member
 */
export function lagOf({ members }, member) {
  return Math.max(0, ...members.map(({ status }) => (status?.committed ?? 0) - member.status.applied));
}

/** Returns the number of working voters, and the size of a majority. @param {Member[]} members */
function quorumOf(members) {
  const voters = members.filter(votes);
  const working = voters.filter(({ status }) => status && status.role !== 'abstaining').length;
  return { voters: voters.length, working, majority: Math.floor(voters.length / 2) + 1 };
}

/** Returns the diagnosis as one sentence. @param {Cluster} cluster */
export function healthOf({ diagnosis: { condition, summary } }) {
  return { tone: TONES[condition], word: condition[0].toUpperCase() + condition.slice(1), rest: summary };
}

/** True if the members that report their link have it. @param {Member} a @param {Member} b */
export function isLinked(a, b) {
  const ends = [a.status?.peers[b.name], b.status?.peers[a.name]].filter(Boolean);
  return ends.length > 0 && ends.every((end) => end.connected && !end['block-in'] && !end['block-out']);
}

/** Describes the quorum after a member has left. @param {Cluster} cluster @param {Member} member */
export function quorumWithout({ members }, member) {
  const { voters, working, majority } = quorumOf(members.filter(({ id }) => id !== member.id));
  const effect =
    working < majority
      ? 'That is no majority'
      : working === majority
        ? 'One more loss then stops the cluster'
        : `The cluster then survives the loss of ${working - majority}`;
  return `That leaves ${count(voters, 'voter')}, with ${working} running. ${effect}.`;
}
