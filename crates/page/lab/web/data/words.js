// @ts-check
/** Descriptions of a moment: the state of the cluster, and what each node waits for. Pure functions. */

import { leaderOf, reach } from './view.js';

/** @typedef {import('./view.js').View} View */
/** @typedef {import('./view.js').NodeView} NodeView */

/** Name of the protocol that agrees on a single value. */
export const SINGLE = 'single-paxos';

/** Name of the protocol of replicas with eventual consistency, which hold one key. */
export const EVENTUAL = 'eventual';

/** Each protocol's word for the number that orders its leaders. @type {Record<string, string>} */
const EPOCH = {
  raft: 'term',
  'multi-paxos': 'ballot',
  'single-paxos': 'ballot',
  zab: 'epoch',
  viewstamped: 'view',
};

/** Viewstamped Replication's words for the roles. @type {Record<string, string>} */
const PRIMARY = { leader: 'primary', follower: 'backup' };

/** True for the protocols that move money between banks. @param {string} protocol */
export const isBanking = (protocol) => ['2pc', '3pc', 'saga'].includes(protocol);

/** Returns a protocol's word for a role. @param {string} role @param {string} protocol */
export function roleWord(role, protocol) {
  if (isBanking(protocol)) return role === 'leader' ? 'coordinator' : 'bank';
  return baseOf(protocol) === 'viewstamped' ? (PRIMARY[role] ?? role) : role;
}

/** Description of messages that are sent before the sender's disk has synced. */
export const EARLY =
  'sent early: the sender’s disk is still writing, but a crash cannot make this message wrong';

/** Returns a protocol's word for `epoch`. @param {string} protocol */
export function epochWord(protocol) {
  return EPOCH[baseOf(protocol)] ?? 'epoch';
}

/** Returns `raft` for `raft/old_term_counted`, which is Raft without one rule. @param {string} protocol */
function baseOf(protocol) {
  return protocol.split('/')[0];
}

/** Paxos: an epoch is `round * BALLOT_ROUND + member`. */
const BALLOT_ROUND = 1e6;

/** Viewstamped Replication: an epoch is `reconfiguration * VIEWS + view`. */
const VIEWS = 1e12;

/**
 * Writes an epoch in its protocol's notation. The ranges of the protocols do not overlap in practice.
 * @param {number} epoch
 */
export function epochNumber(epoch) {
  if (epoch >= VIEWS) return `${Math.floor(epoch / VIEWS)}.${epoch % VIEWS}`;
  if (epoch < BALLOT_ROUND) return String(epoch);
  return `${Math.floor(epoch / BALLOT_ROUND)}.n${epoch % BALLOT_ROUND}`;
}

/**
 * Replaces the simulator's common word `epoch` by the protocol's own word and notation: `term 2`.
 * @param {string} text @param {string} protocol
 */
export function withOwnEpochs(text, protocol) {
  return text.replace(/\bepoch (\d+)/g, (_, epoch) => `${epochWord(protocol)} ${epochNumber(Number(epoch))}`);
}

/** Joins names: `a, b and c`. @param {string[]} items */
export function list(items) {
  if (items.length < 2) return items.join('');
  return `${items.slice(0, -1).join(', ')} and ${items[items.length - 1]}`;
}

/** `n1 is down` or `n1 and n2 are down`. @param {string[]} names @param {string} what */
function are(names, what) {
  return names.length ? `${list(names)} ${names.length > 1 ? 'are' : 'is'} ${what}.` : '';
}

/** Writes the first letter in upper case, except in the name of a node. @param {string} text */
export function sentence(text) {
  return /^n\d/.test(text) ? text : text.charAt(0).toUpperCase() + text.slice(1);
}

/** Guarantees that something happens in the end, with the words for a run in which it does not. */
const STALLS = new Map([
  ['progress', 'the cluster stalls'],
  ['non-blocking', 'the protocol blocks'],
]);

/** Names the violation of a guarantee. @param {{promise:string}} violation */
export function violated({ promise }) {
  return STALLS.get(promise) ?? `${promise} is violated`;
}

/**
 * True if nothing wrong was decided or answered in a run. It may still have stalled.
 * @param {{safe:boolean, linearizable?:string, violations?:{promise:string}[]}} verdict
 */
export function isSafe({ safe, linearizable, violations = [] }) {
  const hasOnlyStalled = violations.length > 0 && violations.every(({ promise }) => STALLS.has(promise));
  return safe || (hasOnlyStalled && linearizable !== 'no');
}

/** Formats a duration. @param {number} ns */
export function duration(ns) {
  const ms = ns / 1e6,
    size = Math.abs(ms);
  if (size >= 10_000) return `${(ms / 1000).toFixed(1)} s`;
  if (size >= 1000) return `${(ms / 1000).toFixed(2)} s`;
  if (size >= 10) return `${Math.round(ms)} ms`;
  return `${ms.toFixed(size >= 1 ? 1 : 2)} ms`;
}

/** Formats a moment of the run. @param {number} ns @param {number} [digits] */
export function clock(ns, digits = 3) {
  return `${(ns / 1e9).toFixed(digits)} s`;
}

/** Writes a moment for a script, rounded up to a millisecond. @param {number} ns */
export function scriptTime(ns) {
  return `${Number((Math.ceil(ns / 1e6) / 1000).toFixed(3))}s`;
}

/** @param {View} v @param {(n:NodeView) => boolean} is */
function names(v, is) {
  return v.nodes.filter(is).map((n) => n.id);
}

/** Describes the state of the whole cluster. @param {View} v @param {string} protocol */
export function summary(v, protocol) {
  if (!v.nodes.length) return '';
  if (!v.known) return 'Loading this part of the run…';
  const down = names(v, (n) => !n.up);
  if (protocol === SINGLE) return [onOneValue(v), are(down, 'down')].join(' ').trim();
  if (isBanking(protocol)) return [...v.nodes.map(holdings), are(down, 'down')].join(' ').trim();
  if (protocol === EVENTUAL) return [onReplicas(v), are(down, 'down')].join(' ').trim();
  const up = v.nodes.filter((n) => n.up && !n.paused && (n.part === 'voter' || n.part === 'leaving'));
  const parts = [
    leadership(v, up, protocol),
    are(
      names(v, (n) => n.part === 'learner' || n.part === 'entering'),
      'catching up, without a vote yet',
    ),
    are(
      names(v, (n) => n.part === 'out'),
      'not in the cluster',
    ),
    up.length >= v.quorum ? are(down, 'down') : '',
    are(
      names(v, (n) => n.up && n.paused),
      'paused',
    ),
  ];
  return parts.filter(Boolean).join(' ');
}

/** @param {View} v @param {NodeView[]} up running voters @param {string} protocol */
function leadership(v, up, protocol) {
  const word = epochWord(protocol),
    role = roleWord('leader', protocol);
  if (up.length < v.quorum)
    return (
      `Only ${up.length} of ${v.voters} nodes are running. Without a majority, there is no new ${role}, and ` +
      'no write can commit.'
    );
  const leader = leaderOf(v),
    candidates = up.filter((n) => n.role === 'candidate');
  if (leader && !(leader.paused && candidates.length)) return leads(v, leader, protocol);
  if (!candidates.length) return `There is no ${role}. ${nextTimer(v, up)}`.trim();
  const best = candidates.reduce((a, b) => (b.granted.length > a.granted.length ? b : a));
  return `${best.id} is a candidate. ${standing(v, best, word)}`;
}

/** Returns a field of a node's protocol state. @param {NodeView} n @param {string} name */
function field(n, name) {
  return n.fields.find(([key]) => key === name)?.[1];
}

/** Describes the values of replicas with eventual consistency. @param {View} v */
function onReplicas(v) {
  const values = v.nodes.map((n) => n.log[0]?.[2].replace('=', ' = ') ?? 'no value');
  if (values.every((value) => value === values[0])) return `All copies are equal: ${values[0]}.`;
  return `The copies differ. ${v.nodes.map((n, i) => `${n.id}: ${values[i]}`).join('; ')}.`;
}

/** Describes the state of single-decree Paxos. @param {View} v */
function onOneValue(v) {
  const up = v.nodes.filter((n) => n.up),
    learned = up.filter((n) => field(n, 'chosen'));
  if (learned.length) {
    const who = `${list(learned.map((n) => n.id))} ${learned.length > 1 ? 'know' : 'knows'}`;
    return `“${field(learned[0], 'chosen')}” is chosen, and ${who} it. No other value can ever be chosen.`;
  }
  const proposers = up.filter((n) => field(n, 'ballot')).map((n) => proposes(v, n));
  return (
    proposers.join(' ') || 'There is no proposal. Each node remembers what it has promised and accepted.'
  );
}

/** @param {View} v @param {NodeView} n */
function proposes(v, n) {
  const ballot = field(n, 'ballot');
  if (n.role === 'leader')
    return `${n.id} has promises from a majority. It asks all to accept a value under ballot ${ballot}.`;
  if (n.role !== 'candidate')
    return (
      `${n.id} was preempted: a node has promised a higher ballot than ${ballot}. It waits, and then ` +
      'retries.'
    );
  const promised = (field(n, 'granted by') ?? '').split(' ').filter((id) => /^n/.test(id)).length;
  return `${n.id} asks for promises for ballot ${ballot}. It has ${promised} and needs ${v.quorum}.`;
}

/** @param {View} v @param {NodeView} leader @param {string} protocol */
function leads(v, leader, protocol) {
  const role = roleWord('leader', protocol),
    of = (/** @type {NodeView} */ n) => `${epochWord(protocol)} ${epochNumber(n.epoch)}`,
    others = v.nodes.filter((n) => n.up && n.role === 'leader' && n !== leader),
    rivals = others.filter((n) => n.epoch === leader.epoch),
    reached = reach(v, leader.id).length;
  if (rivals.length)
    return (
      `${sentence(of(leader))} has ${rivals.length + 1} ${role}s: ` +
      `${list([leader, ...rivals].map((n) => n.id).sort())}. This must never happen.`
    );
  if (leader.paused)
    return `${leader.id} is the ${role} of ${of(leader)}, but it is paused. The others will soon replace it.`;
  if (reached < v.quorum)
    return (
      `${leader.id} still considers itself the ${role} of ${of(leader)}, but it reaches only ${reached} of ` +
      `${v.voters} nodes. Its new entries cannot commit.`
    );
  const stale = others.map(
    (n) => ` ${n.id} still considers itself the ${role} of ${of(n)}, which has ended.`,
  );
  // A primary is not elected: the number of the view decides.
  const votes = leader.votes.length && role === 'leader' ? `, elected by ${list(leader.votes)}` : '';
  return `${leader.id} is the ${role} of ${of(leader)}${votes}.${stale.join('')}`;
}

/** Describes a candidate's chances. @param {View} v @param {NodeView} n @param {string} word */
function standing(v, n, word) {
  const near = reach(v, n.id).length,
    has = `${n.granted.length} of ${v.voters}`;
  if (near < v.quorum)
    return (
      `It needs ${v.quorum} of ${v.voters} votes, but reaches only ${near} nodes including itself, so it ` +
      'cannot win.'
    );
  if (n.pre)
    return (
      `It first asks who would vote for it (pre-vote). It has ${has} and needs ${v.quorum} to start an ` +
      'election.'
    );
  return `In ${word} ${epochNumber(n.epoch)} it has ${has} votes and needs ${v.quorum}.`;
}

/** @param {View} v @param {NodeView[]} up */
function nextTimer(v, up) {
  const waiting = up.filter((n) => n.deadline !== null && n.deadline >= v.t);
  if (!waiting.length) return '';
  const first = waiting.reduce((a, b) => (Number(b.deadline) < Number(a.deadline) ? b : a));
  return `The election timeout of ${first.id} expires first, in ${duration(Number(first.deadline) - v.t)}.`;
}

/** Describes the balance and the lock of a bank. @param {NodeView} n */
function holdings({ id, fields }) {
  const { balance, lock } = Object.fromEntries(fields);
  return balance ? `${id} has ${balance}${lock ? ', and holds its lock' : ''}.` : '';
}

/**
 * Describes what a node does, and what it waits for. @param {View} v @param {string} id
 * @param {string} protocol
 */
export function waits(v, id, protocol) {
  const n = v.byId.get(id),
    word = epochWord(protocol);
  if (!n || !n.known) return '';
  if (protocol === SINGLE) return waitsForOneValue(v, n);
  if (isBanking(protocol)) return holdings(n);
  if (protocol === EVENTUAL) return `${id} answers every request from its own copy, without waiting.`;
  const at = `${word} ${epochNumber(n.epoch)}`;
  if (!n.up) return `${id} is down. After a restart it has everything that was synced to its disk.`;
  if (n.paused) return `${id} is paused. Messages to it wait, and it does not notice that time passes.`;
  if (n.role === 'candidate') return `${id} is a candidate. ${standing(v, n, word)}`;
  if (n.role === 'leader') return leaderWaits(v, n, at, protocol);
  if (n.part === 'out') return `${id} is not a member of the cluster. The members ignore it.`;
  if (n.role === 'learner') return `${id} is a learner: it receives the log, but has no vote.`;
  if (n.role === 'abstaining')
    return `${id} abstains: its disk has lost records, so it could contradict its earlier votes.`;
  const timer =
    n.deadline === null
      ? ''
      : ` If it hears from no leader within ${duration(Math.max(0, n.deadline - v.t))}, it becomes a ` +
        'candidate.';
  if (n.leader) return `${id} follows ${n.leader} in ${at}.${timer}`;
  return `${id} knows no leader in ${at}${n.voted ? `, and has voted for ${n.voted}` : ''}.${timer}`;
}

/** @param {View} v @param {NodeView} n @param {string} at its epoch @param {string} protocol */
function leaderWaits(v, n, at, protocol) {
  const role = `${n.id} is the ${roleWord('leader', protocol)} of ${at}.`;
  if (n.last <= n.committed) {
    const entries = n.last === 1 ? 'Its only entry is' : `All ${n.last} entries are`;
    return `${role} ${entries} committed. It sends heartbeats, so that no other node starts an election.`;
  }
  const open = n.committed + 1,
    entry = n.log.find(([index]) => index === open);
  if (protocol === 'raft' && entry && entry[1] < n.epoch)
    return (
      `${role} Entry ${open} is of term ${entry[1]}. A leader does not count copies of old entries: it ` +
      `commits together with the first entry of term ${n.epoch}.`
    );
  const holders = v.nodes.filter((x) => x.up && x.durable >= open && x.epoch <= n.epoch).length;
  return (
    `${role} Entry ${open} is on the disks of ${holders} of ${v.voters} nodes. It commits when ${v.quorum} ` +
    'nodes have acknowledged it.'
  );
}

/** @param {View} v @param {NodeView} n */
function waitsForOneValue(v, n) {
  const [chosen, ballot] = [field(n, 'chosen'), field(n, 'ballot')];
  if (!n.up) return `${n.id} is down. Its promises and accepted values are on its disk.`;
  if (chosen) return `${n.id} knows that “${chosen}” is chosen.`;
  if (!ballot)
    return (
      `${n.id} has promised to accept nothing below ballot ${field(n, 'promised')}. Accepted so far: ` +
      `${field(n, 'accepted')}.`
    );
  const left =
    n.deadline === null
      ? ''
      : ` If this fails, it retries with a higher ballot in ${duration(Math.max(0, n.deadline - v.t))}.`;
  if (n.role === 'candidate')
    return (
      `${n.id} prepares: it asks the others to accept nothing below ballot ${ballot}, and to report what ` +
      `they have accepted.${left}`
    );
  if (n.role === 'leader')
    return (
      `${n.id} asks all nodes to accept a value under ballot ${ballot}. If a node had reported an accepted ` +
      `value, it must propose that one instead of its own.${left}`
    );
  return `${n.id} was preempted by a higher ballot.${left}`;
}

/** Formats a key or a value. @param {any} value */
export function valueWords(value) {
  if (value === undefined || value === null) return '';
  return typeof value === 'object' ? JSON.stringify(value.base64 ?? value) : String(value);
}

/** Row of the event table: who did what. @typedef {{who:string, what:string, detail:string}} Row */

/** Describes each kind of event. @type {Record<string, (e:any, protocol:string) => Row>} */
const EVENTS = {
  state: ({ n, s }, protocol) => ({
    who: n,
    what: 'state',
    detail:
      `${s.up ? (s.paused ? 'paused' : s.role) : 'down'}, ${epochWord(protocol)} ` +
      `${epochNumber(s.epoch)}, log ${s.last}, durable ${s.durable}, committed ${s.committed}`,
  }),
  send: (e) => ({ who: e.from, what: `sends ${e.name}`, detail: sent(e) }),
  recv: (e) => ({
    who: e.to ?? '',
    what: `receives ${e.sent?.name ?? ''}`,
    detail: `m${e.m}${e.sent ? ` from ${e.sent.from}: ${e.sent.detail ?? ''}` : ''}`,
  }),
  drop: (e) => ({
    who: e.to ?? '',
    what: `does not receive ${e.sent?.name ?? ''}`,
    detail: `m${e.m}${e.sent ? ` from ${e.sent.from}` : ''}: ${e.why ?? ''}`,
  }),
  disk: (e) => ({ who: e.n, what: `disk ${e.op}`, detail: e.bytes === undefined ? '' : `${e.bytes} bytes` }),
  record: (e) => ({ who: e.n, what: `writes ${e.name}`, detail: e.detail ?? '' }),
  timeout: (e) => ({ who: e.n, what: 'timer expires', detail: '' }),
  commit: (e) => ({
    who: e.n,
    what: 'commits',
    detail: e.from === e.to ? `entry ${e.to}` : `entries ${e.from} to ${e.to}`,
  }),
  op: (e) => ({ who: e.c, what: `${e.f ?? ''} ${e.phase}`, detail: operation(e) }),
  fault: (e) => ({ who: e.a ?? '', what: 'fault', detail: e.text ?? e.what }),
  note: (e) => ({ who: '', what: 'note', detail: e.text ?? '' }),
  violation: (e, protocol) => ({
    who: '',
    what: `violates ${e.promise}`,
    detail: withOwnEpochs(e.detail ?? '', protocol),
  }),
  process: (e) => ({
    who: e.n,
    what: e.running ? (e.stopped ? 'process paused' : 'process running') : 'process ended',
    detail: e.pid ? `pid ${e.pid}` : '',
  }),
  link: (e) => ({
    who: e.n,
    what: e.up ? 'connects' : 'loses a connection',
    detail: e.to ? `to ${e.to}` : '',
  }),
  hole: (e) => ({ who: e.n, what: 'not shown', detail: e.text ?? '' }),
  gap: (e) => ({ who: '', what: 'gap', detail: `${e.missed} events are missing` }),
};

/** @param {any} e */
function sent(e) {
  const copy = e.copy_of ? `, a copy of m${e.copy_of}` : '',
    lost = e.lost ? ` (will be lost: ${e.lost})` : '';
  return `m${e.m} to ${e.to}${copy}: ${e.detail ?? ''}${lost}${e.early ? ` (${EARLY})` : ''}`;
}

/** @param {any} e */
function operation(e) {
  const value = e.value === undefined || e.value === null ? '' : ` = ${valueWords(e.value)}`,
    error = e.error ? `, ${e.error}` : '',
    node = e.node ? ` at ${e.node}` : '';
  return `${e.space ? `${e.space}/` : ''}${valueWords(e.key)}${value}${error}${node}`;
}

/** Describes an event in the event table. @param {any} e @param {string} protocol @returns {Row} */
export function eventWords(e, protocol) {
  return EVENTS[e.k]?.(e, protocol) ?? { who: e.n ?? '', what: e.k, detail: '' };
}
