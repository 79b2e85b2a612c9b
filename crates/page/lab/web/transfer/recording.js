// @ts-check
/** Recordings of a transfer, and all sentences about them. Times are in nanoseconds. */

import { duration, list, sentence } from '../data/words.js';

/**
 * @typedef {{t:number, kind:string, who:string, to:string|null, what:string|null, at:number|null}} Event
 * @typedef {{t:number, balances:Record<string, number>, locked:string[]}} State
 * @typedef {{protocol:string, machines:[string, 'coordinator'|'bank'][], asked:string|null, events:Event[],
 *   states:State[], told:[number, string]|null, messages:number, violations:string[]}} Recording
 * @typedef {{at:number, kind:'crash'|'start'|'cut'|'heal', whom:'c'|'b1'|'b2'}} Fault
 * @typedef {{t:number, at:number, from:string, to:string, name:string, content:string, isLost:boolean}}
 *   Message
 * @typedef {{kind:'good'|'bad'|'open', says:string, locked:number, missing:number}} Outcome
 */
/**
 * A state with its end. A bank that is down keeps its last balance.
 * @typedef {{t:number, end:number, a:number, b:number, locked:string[], down:string[]}} Span
 */

/** Sum of both accounts before the transfer. */
export const TOTAL = 200;
/** Names and ideas, in the order of the page. @type {Record<string, [string, string]>} */
export const APPROACHES = {
  none: ['No protocol', 'debit A, then credit B'],
  '2pc': ['Two-phase commit', 'all participants vote, then the coordinator decides'],
  '3pc': ['Three-phase commit', 'one more phase, so that the banks can decide without the coordinator'],
  '2pc-replicated': ['Replicated coordinator', 'two-phase commit with a coordinator on three machines'],
  saga: ['Saga', 'debit, then credit; if the credit fails, compensate the debit'],
  avoid: ['Both accounts in one bank', 'no distributed transaction: one log entry changes both'],
};
export const HAPPENS = { crash: 'crashes', start: 'restarts', cut: 'is cut off', heal: 'the network heals' };

/** Names of messages that differ from those in the code. @type {Record<string, string>} */
const MESSAGES = {
  Acted: 'done',
  Finished: 'done',
  Failed: 'refused',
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

/** Returns the address of a transfer in the lab. @param {Fault[]} faults @param {boolean} refused */
export function transferAddress(faults, refused) {
  const parts = faults.map((one) => `${Math.round(one.at / 1e6)}:${one.kind}:${one.whom}`);
  return `#transfer&${refused ? 'no&' : ''}x=${parts.join(',')}`;
}

/** @param {Recording} recording @param {string} id */
export function machineName({ protocol }, id) {
  if (id.startsWith('b')) return `bank ${id.slice(1)}`;
  if (protocol === '2pc-replicated') return `coordinator ${id.slice(1)}`;
  return protocol === 'none' || protocol === 'avoid' ? 'client' : 'coordinator';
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
  const lost = new Set(events.filter((e) => e.kind === 'lost').map((e) => `${e.who}>${e.to}@${e.t}`));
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
      return { t: e.t, at, from, to, ...wordsOf(e), isLost: lost.has(`${from}>${to}@${at}`) };
    });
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
    isCompensated ? 'Compensated: A was debited, and got its $100 back.' : 'A crash undid the debit.',
  ];
}

/**
 * Returns one caption for each moment at which something happens.
 * @param {Recording} recording @param {number} until
 */
export function captionsOf(recording, until) {
  const spans = spansOf(recording, until),
    messages = messagesOf(recording),
    arrivals = [...new Set(messages.map((one) => one.at))];
  const arrivalsAt = (/** @type {number} */ t) => messages.filter((one) => one.at === t);
  const describe = (/** @type {Event[]} */ some) =>
    some.map((e) => ({ t: e.t, text: eventSays(recording, e) }));
  const facts = [
    { t: 0, text: `A has $${spans[0].a}, and B has $${spans[0].b}. A wants to pay $100.` },
    ...arrivals.map((t) => ({ t, text: messagesSay(recording, arrivalsAt(t)) })),
    ...describe(recording.events.filter((e) => e.kind === 'decided')),
    ...describe(replicationOf(recording)),
    ...spans.slice(1).map((span, i) => ({ t: span.t, text: changeSays(spans[i], span) })),
    // A fault takes effect after all other events of its moment.
    ...describe(recording.events.filter((e) => e.kind in HAPPENS)),
  ].filter(({ t, text }) => text && t < until);
  const times = [...new Set(facts.map(({ t }) => t))].sort((a, b) => a - b),
    textAt = (/** @type {number} */ t) => facts.flatMap((one) => (one.t === t ? one.text : [])).join(' ');
  return [
    ...times.map((t) => ({ t, text: textAt(t) })),
    { t: until, text: outcomeOf(recording, until).says },
  ];
}

/** Names machines in a sentence. @param {Recording} recording @param {string[]} ids */
function named(recording, ids) {
  const names = [...new Set(ids)].sort().map((id) => machineName(recording, id));
  return list(names.map((name) => (/\d/.test(name) ? name : `the ${name}`))).replace(
    /bank 1(,| and) bank 2/,
    'both banks',
  );
}

/**
 * Describes arrivals, not sending, because a sender may have crashed while its message was in flight.
 * @param {Recording} recording @param {Message[]} messages that end at the same moment
 */
function messagesSay(recording, messages) {
  const who = (/** @type {Message[]} */ some, /** @type {'from'|'to'} */ end) =>
    named(
      recording,
      some.map((one) => one[end]),
    );
  const outlivesSender = (/** @type {Message} */ { from, t, at }) =>
    recording.events.some((e) => e.kind === 'crash' && e.who === from && e.t >= t && e.t < at);
  const sentences = [...new Set(messages.map((one) => one.name))].map((name) => {
    const same = messages.filter((one) => one.name === name),
      [lost, arrived] = [same.filter((one) => one.isLost), same.filter((one) => !one.isLost)];
    if (!arrived.length) return `The “${name}” from ${who(lost, 'from')} does not reach ${who(lost, 'to')}.`;
    const [from, to] = [who(arrived, 'from'), who(arrived, 'to')],
      verb = arrived.every((one) => one.to === arrived[0].to) ? 'receives' : 'receive',
      source = arrived.every(outlivesSender)
        ? `, sent before ${from} crashed`
        : ` from ${from === to ? 'each other' : from}`,
      missed = lost.length ? ` It does not reach ${who(lost, 'to')}.` : '';
    return sentence(`${to} ${verb} “${name}”${source}.${missed}`);
  });
  return sentences.join(' ');
}

/** @param {Recording} recording @param {Event} e */
function eventSays(recording, { kind, who, what }) {
  const subject = sentence(named(recording, [who]));
  if (kind === 'logs') return 'It sends its decision to the other coordinators.';
  if (kind === 'leads') return `${subject} is elected leader, and recovers from the log.`;
  if (kind === 'heal') return `${sentence(HAPPENS.heal)}.`;
  if (kind === 'crash' || kind === 'start' || kind === 'cut') return `${subject} ${HAPPENS[kind]}.`;
  return hasVotes(recording) ? `${subject} decides to ${what}.` : '';
}

/** True if the protocol decides between commit and abort after a vote. @param {Recording} recording */
export function hasVotes({ protocol }) {
  return /^\dpc/.test(protocol);
}

/** @param {Span} before @param {Span} after */
function changeSays(before, after) {
  const account = (/** @type {'a'|'b'} */ name, /** @type {string} */ bank) => {
    const [was, is] = [before.locked.includes(bank), after.locked.includes(bank)],
      subject = name.toUpperCase();
    if (before[name] !== after[name]) return [`${subject} now has $${after[name]}`];
    if (was === is || after.down.includes(bank)) return [];
    return [is ? `${subject} is locked` : `${subject} is unlocked, unchanged`];
  };
  const changes = [...account('a', 'b1'), ...account('b', 'b2')];
  return changes.length ? `${changes.join(', and ')}.` : '';
}
