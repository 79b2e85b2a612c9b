// @ts-check
/** A lock whose holder freezes: the same run without and with a fencing token. */

import { SECOND } from '../data/histories.js';
import { request } from '../data/request.js';
import { historyAddress } from './histories.js';
import { canvas } from './signs.js';
import { narrate, steps, story } from './story.js';
import { timeline } from './timeline.js';

/**
 * An event of `/api/paused-holder`. The drawing gives each the same room, so its time is its position.
 * @typedef {{second:number, client:string, token:number, deposit:number, read:number, balance:number,
 *   kind:'acquire'|'read'|'pause'|'expire'|'write'|'refuse'}} Event
 */

/** Time that is drawn for a message. */
const TRIP = 0.6;

export const FROZEN_HOLDER = story({
  height: 216,
  question: { ask: 'What is the balance in the end?', answers: ['$110', '$150', '$160'], right: '$110' },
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
  const load = async () => {
    /** @type {Event[]} */ const run = await request('/api/paused-holder', { body: { fenced: isFenced } });
    const first = run.findIndex((event) => event.kind === opening);
    const told = narrate(steps(first, run.length - 1), (t) => run[t], captions);
    /** @type {import('./story.js').Run['draw']} */
    const draw = (t, size) => canvas(size, timeline(timelineOf(run, isFenced, size.isNarrow), t, size.width));
    return { ...told, draw, lab: labAddress(run) };
  };
  return { label, load };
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
  const from = -TRIP;

  const locks = run.flatMap(({ kind, client, token }, t) => {
    if (kind !== 'acquire') return [];
    const to = client === 'Ann' ? when('expire') : when('write');
    const text = isFenced ? `token ${token}` : client;
    return { lane: 'Lock', from: t - TRIP, to, text, tone: client };
  });
  const frozen = { lane: 'Ann', from: when('read'), to: last - TRIP, text: 'frozen', tone: 'muted' };
  const balance = { lane: 'Account', from, to: when('write'), text: `$${run[0].balance}`, tone: 'muted' };

  const arrows = run.flatMap(({ kind, client, token, read, deposit }, t) => {
    const trip = { sent: t - TRIP, arrives: t, tone: client };
    if (kind === 'read')
      return { ...trip, from: 'Account', to: client, text: client === 'Ann' ? `$${read}` : '' };
    if (kind !== 'write' && kind !== 'refuse') return [];
    return { ...trip, from: client, to: 'Account', text: isFenced ? `token ${token}` : `$${read + deposit}` };
  });
  const marks = run.flatMap(({ kind, client, balance }, t) => {
    if (kind === 'refuse') return { lane: 'Account', t, text: 'rejected', tone: 'violation', down: 26 };
    if (kind !== 'write') return [];
    const looks = client === 'Ann' ? { tone: 'violation', down: isNarrow ? 26 : 0 } : { tone: client };
    return { lane: 'Account', t, text: `$${balance}`, ...looks };
  });

  const lanes = { Lock: 16, Ann: 56, Account: 130, Ben: 202 };
  return { lanes, from, to: last + TRIP, bars: [...locks, frozen, balance], arrows, marks };
}

/** Returns the address of the run as a history, with the checker's verdict. @param {Event[]} run */
function labAddress(run) {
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
  return historyAddress({ header: { object: 'lock' }, timed: true, whole: true, notes: [], operations });
}
