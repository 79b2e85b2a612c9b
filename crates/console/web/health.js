/** The health of a cluster: one sentence, and each problem with its remedy. These functions are pure. */

import { count, duration, sentence, size, time } from './format.js';

/** @typedef {import('./state.js').Cluster} Cluster */
/** @typedef {import('./state.js').Member} Member */
/** @typedef {{tone:import('./widgets.js').Tone, title:string, remedy:string}} Problem */

/** Number of entries from which a member counts as lagging. Under load, reports differ by fewer. */
const LAG_MIN = 20_000;
/** Time before a certificate's expiry from which it is a problem. */
const EXPIRY_WARNING_MS = 30 * 86_400_000;
/** Part of the quota from which the state's size is a problem. */
const QUOTA_WARNING = 0.8;
const FREE_SPACE =
  'Free space on its file system, or delete keys and compact the history with `etcdctl compact`.';
const SHRINK = 'Raise the quota, or delete keys and run `etcdctl compact` and `etcdctl defrag`.';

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
export function quorumOf(members) {
  const voters = members.filter(votes);
  const working = voters.filter(({ status }) => status && status.role !== 'abstaining').length;
  return { voters: voters.length, working, majority: Math.floor(voters.length / 2) + 1 };
}

/**
 * @param {Cluster} cluster @returns {{tone:Problem['tone'], word:string, rest:string, problems:Problem[]}}
 */
export function healthOf(cluster) {
  const { members, 'view-of': viewer } = cluster;
  const { voters, working, majority } = quorumOf(members);
  // These members were not asked, so they must not count as lost.
  if (working < majority && members.some(({ missing }) => missing === 'busy')) {
    const remedy = 'The others may be healthy. Open the console of another member.';
    const problems = [problem('warning', 'Too many requests wait for other members', remedy)];
    return { tone: 'warning', word: 'Unknown', rest: `${viewer.name} cannot ask all members`, problems };
  }
  const problems = members
    .flatMap((member) => [...problemsOf(cluster, member)])
    .sort((a, b) => a.tone.localeCompare(b.tone));
  const alarmed = (/** @type {string} */ alarm) =>
    members.filter(({ status }) => status?.alarms.includes(alarm));
  const bad = (/** @type {string} */ word, /** @type {string} */ rest, remedy = '') => {
    if (remedy) problems.unshift({ tone: 'bad', title: 'What to do', remedy });
    return { tone: /** @type {const} */ ('bad'), word, rest, problems };
  };
  if (working < majority)
    return bad(
      'No quorum',
      `${viewer.name} reaches ${working} of ${voters} voting members, and needs ${majority}`,
      `Open the console of another member: only ${viewer.name} may be cut off. Otherwise start the missing ` +
        'members with their data, and nothing is lost. ' +
        'Only if they are lost for good, see `synod recover --help`.',
    );
  if (members.some(({ status }) => status?.integrity.corrupt))
    return bad('Stopped', 'the members’ states differ, and no majority agrees');
  if (alarmed('corrupt').length) return bad('Damaged', 'a repair finds no intact copy: alarm CORRUPT');
  const leader = leaderOf(cluster);
  if (!leader)
    return bad(
      'No leader',
      'an election is in progress',
      'Wait a few seconds. If it lasts, look at the elections, and check the network and the disks.',
    );
  if (alarmed('quota').length)
    return bad('Read-only', 'the alarm NOSPACE is raised', `${SHRINK} Then run \`etcdctl alarm disarm\`.`);
  if (voters - alarmed('disk').filter(votes).length < majority)
    return bad('Read-only', 'too many disks are full');
  const spare =
    quorumOf(members.filter(({ status }) => status?.['leader-id'] === leader.id)).working - majority;
  if (spare < 0) return bad('Unstable', `${viewer.name} sees no majority that follows ${leader.name}`);
  const rest = spare
    ? `survives the loss of ${spare === 1 ? 'one more member' : `${spare} more members`}`
    : 'cannot survive the loss of a member';
  if (problems.some(({ tone }) => tone !== 'info'))
    return { tone: 'warning', word: spare ? 'Needs attention' : 'At risk', rest, problems };
  if (!spare)
    problems.push({
      tone: 'info',
      title: 'No redundancy',
      remedy: 'Add members under Administration. Three survive the loss of one.',
    });
  return { tone: 'good', word: spare ? 'Healthy' : 'Running', rest, problems };
}

/** @param {Problem['tone']} tone @param {string} title @param {string} remedy */
const problem = (tone, title, remedy) => ({ tone, title, remedy });

/** @param {Cluster} cluster @param {Member} member */
function* problemsOf(cluster, member) {
  const { name, status } = member;
  if (!status) {
    yield absence(cluster, member);
    return;
  }
  const { integrity, disk, alarms, backup } = status;
  // The cluster's sentence explains these.
  const isExplained =
    alarms.includes('quota') ||
    alarms.includes('disk') ||
    (status.readiness.startsWith('no leader') && !leaderOf(cluster));
  if (!status.ready && !isExplained)
    yield problem(
      integrity.blocked || integrity.corrupt ? 'bad' : 'warning',
      `${name} is not ready`,
      sentence(status.readiness),
    );
  else if (integrity.repairing)
    yield problem(
      'warning',
      `${name} repairs damaged files`,
      'Keep the other members running, and check its disk.',
    );
  else if (lagOf(cluster, member) >= LAG_MIN)
    yield problem(
      'warning',
      `${name} lags behind`,
      'Wait. If the lag grows, give it a faster disk or processor.',
    );
  if (integrity.repairs)
    yield problem(
      'info',
      `${name} has repaired damaged data`,
      `${integrity.cause ? `${sentence(integrity.cause)} ` : ''}Check its disk. ` +
        `If it happens again, replace the member.`,
    );
  if (alarms.includes('disk'))
    yield problem('bad', `The disk of ${name} is almost full: alarm NOSPACE`, FREE_SPACE);
  else if (disk['free-bytes'] < 1.5 * disk['reserve-bytes'])
    yield problem(
      'warning',
      `The disk of ${name} is filling up`,
      `It raises an alarm below ${size(disk['reserve-bytes'])}. ${FREE_SPACE}`,
    );
  if (
    disk['quota-bytes'] &&
    disk['state-bytes'] > QUOTA_WARNING * disk['quota-bytes'] &&
    !alarms.includes('quota')
  )
    yield problem('warning', `${name} is near its quota of ${size(disk['quota-bytes'])}`, SHRINK);
  if (backup?.failing)
    yield problem(
      'warning',
      `The last scheduled backup of ${name} has failed`,
      'Its log has the reason. Check the folder of the backups and its free space.',
    );
  for (const other of cluster.members)
    if (other.id > member.id && other.status && !isLinked(member, other))
      yield problem(
        'warning',
        `${name} and ${other.name} cannot reach each other`,
        `Check the network between ${member.peers} and ${other.peers}.`,
      );
  for (const { option, 'expires-ms': expiry } of status.certificates) {
    const left = expiry - cluster['time-ms'];
    const what =
      expiry === null
        ? 'cannot be read'
        : left < 0
          ? `has expired at ${time(expiry)}`
          : `expires in ${duration(left)}`;
    if (left < EXPIRY_WARNING_MS)
      yield problem(
        left < 0 ? 'bad' : 'warning',
        `A certificate of ${name} ${what}`,
        `Replace the file of \`${option}\`. That needs no restart. See \`synod cert --help\`.`,
      );
  }
}

/** @param {Cluster} cluster @param {Member} member */
function absence(cluster, { name, started, missing, peers }) {
  if (!started)
    return problem(
      'warning',
      `${name} was added, and has not started`,
      'Start it with the command that was shown. If that is lost, replace the member.',
    );
  if (missing !== 'no-connection')
    return problem(
      'warning',
      `${name} does not respond`,
      'Its connection is open. Check if its process is paused or overloaded, and check the network.',
    );
  return problem(
    'warning',
    `${cluster['view-of'].name} cannot reach ${name}`,
    `Start it again with the same command, or check the network to ${peers}. ` +
      `If its disk is lost, replace it under Administration.`,
  );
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
