// @ts-check
/** Recordings of a transfer, and their outcomes. Times are in nanoseconds. */

import { request } from '../data/request.js';
import { duration, sentence } from '../data/words.js';

/**
 * @typedef {{t:number, kind:string, who:string, to:string|null, what:string|null, at:number|null,
 *   message:number|null}} Event
 * @typedef {{t:number, balances:Record<string, number>, locked:string[]}} State
 * @typedef {{protocol:string, machines:[string, 'coordinator'|'bank'][], asked:string|null, events:Event[],
 *   states:State[], told:[number, string]|null, messages:number, violations:string[]}} Recording
 * @typedef {{at:number, kind:'crash'|'start'|'cut'|'heal', whom:'c'|'b1'|'b2'}} MachineFault
 * @typedef {{at:number, kind:'lose'|'delay', whom:string, protocol:string}} MessageFault `whom` is the `id`
 *   of a message, which is valid only in one protocol
 * @typedef {MachineFault|MessageFault} Fault
 * @typedef {{id:string, t:number, at:number, from:string, to:string, name:string, content:string,
 *   isLost:boolean, fault?:string}} Message `fault` is the kind of the last one that was aimed at it
 * @typedef {{kind:'good'|'bad'|'open', says:string, locked:number, missing:number}} Outcome
 */
/**
 * A state with its end. A bank that is down keeps its last balance.
 * @typedef {{t:number, end:number, a:number, b:number, locked:string[], down:string[]}} Span
 */

/**
 * The response of `/api/transfer`. A cost is that of a transfer without faults.
 * @typedef {{recording:Recording, cost:{messages:number, delays:number, syncs:number}}} Measured
 * @typedef {{recordings:Measured[], asked_at:number, latency:number, sync:number}} Answer
 */

/** The owners of the two accounts. */
export const OWNERS = { a: 'Ann', b: 'Bob' };
/** Sum of both accounts before the transfer. */
export const TOTAL = 200;
/** Names and ideas, in the order of the page. @type {Record<string, [string, string]>} */
export const APPROACHES = {
  none: ['No protocol', 'debit Ann, then credit Bob'],
  '2pc': ['Two-phase commit', 'all participants vote, then the coordinator decides'],
  '3pc': ['Three-phase commit', 'one more phase, so that the banks can decide without the coordinator'],
  '2pc-replicated': ['Replicated coordinator', 'two-phase commit with a coordinator on three machines'],
  saga: ['Saga', 'debit, then credit; if the credit fails, compensate the debit'],
  avoid: ['Both accounts in one bank', 'no distributed transaction: one log entry changes both'],
};
export const WHO = { c: 'the coordinator', b1: 'bank 1', b2: 'bank 2' };
export const HAPPENS = { crash: 'crashes', start: 'restarts', cut: 'is cut off', heal: 'the network heals' };
export const HAPPENS_TO_MESSAGE = { lose: 'is lost', delay: 'is delayed' };

/** Names of messages that differ from those in the code. @type {Record<string, string>} */
const MESSAGES = {
  Acted: 'done',
  Finished: 'done',
  Failed: 'refused',
  Compensate: 'refund',
  Compensated: 'done',
  CanCommit: 'prepare',
  PreCommit: 'pre-commit',
  PreCommitted: 'ack',
  OnePhase: 'debit and credit',
  Ask: 'decision?',
  AppendEntries: 'decision',
  Tell: 'decision',
  StateAsk: 'state?',
};
/** Outcomes mention locks and missing money that last longer. */
const LONG_NS = 1e9;

/**
 * Runs the transfer with every protocol, or with the `only` one.
 * @param {{faults:Fault[], refused:boolean, until:number, only?:string}} body @returns {Promise<Answer>}
 */
export function record(body) {
  return request('/api/transfer', { body });
}

/**
 * Returns the time for which the client waits without faults. A cost begins at the machine that talks to the
 * banks. If that is a coordinator, the client's round trip to it comes on top.
 * @param {Answer} answer @param {Measured} measured
 */
export function answerTime({ latency, sync }, { recording, cost }) {
  return (cost.delays + (hasCoordinator(recording) ? 2 : 0)) * latency + cost.syncs * sync;
}

/** False if the client talks to the banks itself. @param {Recording} recording */
export function hasCoordinator({ protocol }) {
  return protocol !== 'none' && protocol !== 'avoid';
}

/**
 * Returns the address of a transfer in the lab.
 * @param {Fault[]} faults @param {boolean} refused @param {string} [protocol] the one that is shown first
 */
export function transferAddress(faults, refused, protocol) {
  const parts = faults.map((one) => {
    const only = 'protocol' in one ? `:${one.protocol}` : '';
    return `${Math.round(one.at / 1e6)}:${one.kind}:${one.whom}${only}`;
  });
  return `#transfer&${refused ? 'no&' : ''}${protocol ? `p=${protocol}&` : ''}x=${parts.join(',')}`;
}

/** @param {Recording} recording @param {string} id */
export function machineName(recording, id) {
  if (id.startsWith('b')) return `bank ${id.slice(1)}`;
  if (recording.protocol === '2pc-replicated') return `coordinator ${id.slice(1)}`;
  return hasCoordinator(recording) ? 'coordinator' : 'client';
}

/** Returns a message's name, sender and receiver. @param {Recording} recording @param {Message} message */
export function messageName(recording, { name, from, to }) {
  return `“${name}” from ${machineName(recording, from)} to ${machineName(recording, to)}`;
}

/** Returns the accounts at a bank. @param {Recording} recording @param {string} id @returns {('a'|'b')[]} */
export function accountsOf({ protocol }, id) {
  return protocol === 'avoid' ? ['a', 'b'] : id === 'b1' ? ['a'] : ['b'];
}

/** @param {Recording} recording @param {number} until @returns {Span[]} */
export function spansOf(recording, until) {
  const { states, machines } = recording,
    banks = machines.filter(([, part]) => part === 'bank').map(([id]) => id),
    known = { a: 0, b: 0 };
  const spans = states.map(({ t, balances, locked }, i) => {
    const down = banks.filter((id) => !(accountsOf(recording, id)[0] in balances));
    return { t, end: states[i + 1]?.t ?? until, ...Object.assign(known, balances), locked, down };
  });
  return spans.filter((span) => span.end > span.t || span === spans.at(-1));
}

/**
 * Returns the messages to draw. Between the nodes of a coordinator, these are only the decision and the
 * votes.
 * @param {Recording} recording @returns {Message[]}
 */
export function messagesOf(recording) {
  const { events } = recording,
    decision = replicationOf(recording).find((e) => e.kind === 'logs');
  const isDrawn = (/** @type {Event} */ { t, who, to, what }) =>
    who.startsWith('b') ||
    to?.startsWith('b') ||
    what === 'Vote' ||
    (what === 'AppendEntries' && t === decision?.t);
  const wordsOf = (/** @type {Event} */ { what, to }) => {
    const step = to === 'b1' ? 'debit' : 'credit',
      name = MESSAGES[String(what)] ?? String(what).toLowerCase();
    if (what === 'Act') return { name: step, content: '$100' };
    if (what === 'Finished' && !events.some((e) => e.what === 'commit'))
      return { name: 'no such account', content: '' };
    return { name, content: name === 'prepare' ? step : '' };
  };
  return events
    .filter((e) => e.kind === 'send' && isDrawn(e))
    .map((e) => {
      const [from, to, at] = [e.who, String(e.to), Number(e.at)];
      const fault = events.findLast(
        (one) => one.message === e.message && one.kind in HAPPENS_TO_MESSAGE,
      )?.kind;
      return {
        id: `m${e.message}`,
        t: e.t,
        at,
        from,
        to,
        ...wordsOf(e),
        isLost: isLost(recording, e),
        fault,
      };
    });
}

/**
 * Returns the first and the last of equal messages, and those that a fault was aimed at.
 * @param {Message[]} messages
 */
export function withoutRetries(messages) {
  const keys = messages.map(({ from, to, name }) => `${from} ${to} ${name}`);
  return messages.filter(
    ({ fault }, i) => fault || i === keys.indexOf(keys[i]) || i === keys.lastIndexOf(keys[i]),
  );
}

/**
 * Returns when each node of a replicated coordinator gets the decision to commit into its log.
 * @param {Recording} recording @returns {Map<string, number>}
 */
export function loggedAt(recording) {
  const logged = new Map(
    replicationOf(recording)
      .filter((e) => e.kind === 'logs')
      .map((e) => [e.who, e.t]),
  );
  for (const e of recording.events) {
    const carries = e.kind === 'send' && e.what === 'AppendEntries' && e.t >= (logged.get(e.who) ?? Infinity);
    if (carries && !logged.has(String(e.to)) && !isLost(recording, e)) logged.set(String(e.to), Number(e.at));
  }
  return logged;
}

/** @param {Recording} recording @param {Event} send */
function isLost({ events }, { message }) {
  return events.some((e) => e.kind === 'lost' && e.message === message);
}

/**
 * Returns the steps of a replicated coordinator, as its messages show them: `logs` when it replicates a
 * decision to commit, and `leads` when another node takes over.
 * @param {Recording} recording @returns {Event[]}
 */
export function replicationOf({ events, asked }) {
  const appends = events.filter((e) => e.kind === 'send' && e.what === 'AppendEntries'),
    votes = ['b1', 'b2'].map((id) => events.find((e) => e.who === id && e.what === 'Yes')?.at ?? Infinity),
    decisions = appends.filter((e) => e.t === Math.max(...votes)).slice(0, 1),
    firsts = appends.filter((e) => e.who !== asked && e === appends.find((one) => one.who === e.who));
  return [...decisions.map((e) => ({ ...e, kind: 'logs' })), ...firsts.map((e) => ({ ...e, kind: 'leads' }))];
}

/** True if a reader of both accounts gets a wrong sum. @param {Span} span */
export function isWrong({ a, b, locked, down }) {
  return !locked.length && !down.length && a + b !== TOTAL;
}

/**
 * Determines the outcome, how long locks were held, and how long money was missing.
 * @param {Recording} recording @param {number} until @returns {Outcome}
 */
export function outcomeOf(recording, until) {
  const spans = spansOf(recording, until),
    length = (/** @type {Span[]} */ some) => some.reduce((sum, one) => sum + one.end - one.t, 0),
    locked = length(spans.filter((one) => one.locked.length)),
    missing = length(spans.filter(isWrong)),
    [kind, end] = endOf(recording, spans);
  const waits = [
    locked > LONG_NS ? ` Locks were held for ${duration(locked)}.` : '',
    missing > LONG_NS ? ` $100 was missing for ${duration(missing)}.` : '',
  ];
  const says = kind === 'good' ? end + waits.join('') : end;
  return { kind, says, locked, missing: kind === 'bad' ? Infinity : missing };
}

/** @param {Recording} recording @param {Span[]} spans @returns {[Outcome['kind'], string]} */
function endOf(recording, spans) {
  const last = spans[spans.length - 1],
    off = TOTAL - last.a - last.b,
    { protocol, events, told } = recording,
    applied = (/** @type {string} */ what) =>
      events.find((e) => e.kind === 'applied' && e.what === what)?.who,
    [committed, aborted] = [applied('commit'), applied('abort')],
    name = (/** @type {string} */ id) => machineName(recording, id);
  if (committed && aborted)
    return ['bad', sentence(`${name(committed)} committed, but ${name(aborted)} aborted.`)];
  if (last.locked.length > 1) return ['open', 'Blocked: both banks still hold their locks.'];
  if (last.locked.length) {
    const other = committed ? sentence(`${name(committed)} has committed. `) : '';
    return ['open', `${other}Blocked: ${name(last.locked[0])} still holds its lock.`];
  }
  if (last.down.length)
    return [
      'open',
      last.down.length > 1 ? 'Both banks are down.' : sentence(`${name(last.down[0])} is down.`),
    ];
  if (off && protocol === 'saga' && !told) return ['open', `Stalled: $${off} is debited, and not credited.`];
  if (off) return ['bad', off > 0 ? `$${off} is lost.` : `$${-off} too much.`];
  if (last.a !== spans[0].a) return ['good', 'Transferred.'];
  if (spans.every((span) => span.a === last.a)) return ['good', 'Not transferred: no money moved.'];
  const isCompensated = events.some((e) => e.what === 'Compensated' && e.who === 'b1');
  return [
    'good',
    isCompensated ? 'Compensated: Ann was debited, and got her $100 back.' : 'A crash undid the debit.',
  ];
}

/** True if the protocol decides between commit and abort after a vote. @param {Recording} recording */
export function hasVotes({ protocol }) {
  return /^\dpc/.test(protocol);
}
