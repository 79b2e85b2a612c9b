// @ts-check
/** A lock whose holder freezes: the same run without and with a fencing token. */

import { SECOND } from '../data/histories.js';
import { request } from '../data/request.js';
import { historyAddress } from './histories.js';
import { canvas } from './signs.js';
import { narrate, narrateChanges, steps, story } from './story.js';
import { timeline } from './timeline.js';

/**
 * An event of `/api/paused-holder`. The drawing gives each the same room, so its time is its position.
 * @typedef {{second:number, client:string, token:number, deposit:number, read:number, balance:number,
 *   kind:'acquire'|'read'|'pause'|'expire'|'write'|'refuse'}} Event
 */

/** Time that is drawn for a message. */
const TRIP = 0.6;
/**
 * The seconds in which Ann's program is frozen. It gets the lock in second 0, reads in 1, and writes in 2.
 */
const PAUSE = { start: 2, end: 17 };

/** @type {import('./moment.js').Moment} */
const WAKING = {
  invite: 'Drag to wake Ann at any moment',
  says: (second) => `Ann wakes up at ${second} s`,
  min: 4,
  max: PAUSE.end,
  step: 1,
  start: PAUSE.end,
};

/** Other moments at which her program can freeze. @type {import('./story.js').Fault[]} */
const FREEZES = ['before she reads', 'before she writes', 'after she writes'].map((when, i) => ({
  t: 0,
  target: 'Ann',
  label: `Freeze Ann ${when}`,
  action: i + 1,
}));

export const FROZEN_HOLDER = story({
  height: 216,
  question: {
    ask: 'If she stays frozen, what is the final balance?',
    right: '$110',
    replies: {
      $110: 'a late write overwrites Ben’s deposit.',
      $150: 'nothing stops Ann’s program from writing late.',
      $160: 'frozen for that long, Ann’s program adds to the old $100.',
    },
  },
  moment: WAKING,
  choices: [
    deposits('Keep Ann frozen', false, 'pause', [
      [
        'Ann’s program has the lock and has read $100. Then it freezes.',
        (e) => e.kind === 'pause' && e.read === 100,
      ],
      ['A frozen program cannot renew its lease, so the lock becomes free.', (e) => e.kind === 'expire'],
      ['Ben gets the lock, reads $100, and adds his $50.', (e) => e.client === 'Ben' && e.deposit === 50],
      [
        'The balance is $150. Ann’s program wakes up, and carries on where it stopped.',
        (e) => e.balance === 150,
      ],
      ['It writes $100 + $10. Ben’s $50 is lost.', (e) => e.client === 'Ann' && e.balance === 110],
    ]),
  ],
});

export const FENCING = story({
  height: 216,
  moment: WAKING,
  choices: [
    deposits('Wake Ann up', true, 'write', [
      [
        'Ben has written $150 with token 2. Ann’s frozen program still has token 1.',
        (e) => e.token === 2 && e.balance === 150,
      ],
      [
        'The account has seen token 2, so it rejects token 1. Ben’s deposit is safe.',
        (e) => e.kind === 'refuse' && e.token === 1 && e.balance === 150,
      ],
    ]),
  ],
});

/**
 * @param {string} label @param {boolean} isFenced @param {Event['kind']} opening
 * @param {import('./story.js').Captions<Event>} captions
 */
function deposits(label, isFenced, opening, captions) {
  const load = async (/** @type {import('./story.js').Changes=} */ changes) => {
    const pause = { start: changes?.faults.at(-1)?.action ?? PAUSE.start, end: changes?.moment ?? PAUSE.end };
    /** @type {Event[]} */ const run = await request('/api/paused-holder', {
      body: { fenced: isFenced, pause },
    });
    const first = run.findIndex((event) => event.kind === opening);
    const told = changes
      ? narrateChanges(steps(0, run.length - 1), changes, outcomeOf(run))
      : narrate(steps(first, run.length - 1), (t) => run[t], captions);
    /** @type {import('./story.js').Run['draw']} */
    const draw = (t, size) => canvas(size, timeline(timelineOf(run, isFenced, size.isNarrow), t, size.width));
    const held = historyOf(run);
    const inLab = `linearizable: ${hasStaleWrite(run) ? 'no' : 'yes'}`;
    return { ...told, draw, faultsAt: () => FREEZES, lab: historyAddress(held), inLab };
  };
  return { label, load };
}

/** True if the account has taken a write after one with a higher token. @param {Event[]} run */
function hasStaleWrite(run) {
  const [first, second] = run.filter(({ kind }) => kind === 'write');
  return second?.token < first.token;
}

/** @param {Event[]} run @returns {import('./moment.js').Outcome} */
function outcomeOf(run) {
  const { balance } = run[run.length - 1];
  const writes = run.filter(({ kind }) => kind === 'write');
  const [{ client, deposit }] = writes;
  if (writes.reduce((sum, write) => sum + write.deposit, run[0].balance) > balance)
    return { kind: 'bad', says: `The balance is $${balance}, so ${client}’s $${deposit} is lost.` };
  if (hasStaleWrite(run))
    return {
      kind: 'open',
      says: `The balance is $${balance}, but only by luck: Ann wrote without the lock.`,
    };
  if (writes.length === 2) return { kind: 'good', says: `The balance is $${balance}, with both deposits.` };
  return {
    kind: 'none',
    says: `The balance is $${balance}: Ann’s old token is rejected, and she can try again.`,
  };
}

/**
 * @param {Event[]} run
 * @param {boolean} isFenced
 * @param {boolean} isNarrow
 * @returns {import('./timeline.js').Timeline}
 */
function timelineOf(run, isFenced, isNarrow) {
  const last = run.length - 1;
  const when = (/** @type {Event['kind']} */ kind) => run.findIndex((event) => event.kind === kind);
  const wakes = run.findIndex(
    ({ client, kind }, t) => t > when('pause') && client === 'Ann' && kind !== 'expire',
  );
  const from = -TRIP;

  const locks = run.flatMap(({ kind, client, token }, t) => {
    if (kind !== 'acquire') return [];
    const to = client === 'Ann' ? when('expire') : last + TRIP;
    const text = isFenced ? `token ${token}` : client;
    return { lane: 'Lock', from: t - TRIP, to, text, tone: client };
  });
  const frozen = {
    lane: 'Ann',
    from: when('pause') - 1,
    to: wakes < 0 ? last + TRIP : wakes - TRIP,
    text: 'frozen',
    tone: 'muted',
  };
  const balance = { lane: 'Account', from, to: when('write'), text: `$${run[0].balance}`, tone: 'muted' };

  const arrows = run.flatMap(({ kind, client, token, read, deposit }, t) => {
    const trip = { sent: t - TRIP, arrives: t, tone: client };
    if (kind === 'read')
      return { ...trip, from: 'Account', to: client, text: client === 'Ann' ? `$${read}` : '' };
    if (kind !== 'write' && kind !== 'refuse') return [];
    return { ...trip, from: client, to: 'Account', text: isFenced ? `token ${token}` : `$${read + deposit}` };
  });
  const marks = run.flatMap(({ kind, client, read, balance }, t) => {
    if (kind === 'refuse') return { lane: 'Account', t, text: 'rejected', tone: 'violation', down: 26 };
    if (kind !== 'write') return [];
    const isLoss = t !== when('write') && read === run[0].balance;
    const looks = { tone: isLoss ? 'violation' : client, down: isNarrow && t === when('write') + 1 ? 26 : 0 };
    return { lane: 'Account', t, text: `$${balance}`, ...looks };
  });

  const lanes = { Lock: 16, Ann: 56, Account: 130, Ben: 202 };
  return { lanes, from, to: last + TRIP, bars: [...locks, frozen, balance], arrows, marks };
}

/** Returns the run as a history of a lock. @param {Event[]} run */
function historyOf(run) {
  const operations = run
    .filter(({ kind }) => ['acquire', 'write', 'refuse'].includes(kind))
    .map(({ second, client, kind, token }, id) => ({
      id,
      client,
      key: 'account',
      start: second * SECOND,
      end: (second + 1) * SECOND,
      outcome: /** @type {const} */ ('ok'),
      answered: true,
      ...(kind === 'acquire'
        ? { op: 'acquire', answer: token }
        : { op: 'use', value: token, answer: kind === 'write' }),
    }));
  return { header: { object: 'lock' }, timed: true, whole: true, notes: [], operations };
}
