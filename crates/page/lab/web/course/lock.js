// @ts-check
/** A lock whose holder is paused: the same run without and with a fencing token. */

import { SECOND, toAddress } from '../data/histories.js';
import { request } from '../data/request.js';
import { Stepper, inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/**
 * @typedef {{second:number, client:string, kind:string, token:number, deposit:number, read:number,
 *   balance:number}} Event
 */

/** Returns the words of an event: in its client's column, and as a caption. @param {Event} event */
function wordsOf({ client, kind, token, deposit, read, balance }, isFenced = false) {
  const [sum, number] = [`$${read + deposit}`, isFenced ? `, token ${token}` : ''];
  /** @type {Record<string, string[]>} */ const words = {
    acquire: [`locks${number}`, `${client} gets the lock${number}, and wants to add $${deposit}.`],
    read: [`reads $${read}`, `${client} reads the balance: $${read}.`],
    pause: ['is paused', `${client}’s process is paused before it writes. It cannot renew its lease.`],
    expire: ['loses the lock', `${client}’s lease ends, and the lock is free. ${client} notices nothing.`],
    write: [`writes ${sum}${number}`, `${client} writes $${read} + $${deposit} = ${sum}.`],
    refuse: [
      `writes ${sum}${number}`,
      `The account has seen a larger token than ${token}, and refuses the write. It keeps $${balance}.`,
    ],
  };
  return words[kind];
}

/** Returns the money of other deposits that a write has overwritten. @param {Event[]} run */
function lostAt(run, at = run.length - 1) {
  return run[at].kind === 'write' ? run[at - 1].balance - run[at].read : 0;
}

/** @param {Event[]} run @param {number} step @param {boolean} isFenced */
function draw(run, step, isFenced) {
  const clients = [...new Set(run.map((event) => event.client))];
  const rows = run.map((event, at) => {
    const cell = (/** @type {string} */ client) => {
      const own = run.slice(0, at + 1).findLast((earlier) => earlier.client === client),
        text = own === event ? wordsOf(event, isFenced)[0] : '';
      return h('td', { text, 'data-paused': ['pause', 'expire'].includes(own?.kind ?? '') });
    };
    const lost = lostAt(run, at),
      mark = lost ? `✗ $${lost} lost` : event.kind === 'refuse' && '✓ refused',
      balance = h('span', { class: 'value-tag', 'data-value': lost > 0 && 'red' }, `$${event.balance}`),
      isUsed = ['read', 'write', 'refuse'].includes(event.kind);
    return h(
      'tr',
      { 'data-later': at > step },
      h('td', { text: `${event.second} s` }),
      cell(clients[0]),
      h('td', {}, isUsed && balance, ' ', mark && h('b', { text: mark })),
      cell(clients[1]),
    );
  });
  const head = ['Time', clients[0], 'Account', clients[1]].map((text) => h('th', { scope: 'col', text }));
  return h('table', { class: 'deposits' }, h('thead', {}, h('tr', {}, ...head)), h('tbody', {}, ...rows));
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
  const held = { header: { object: 'lock' }, timed: true, whole: true, notes: [], operations };
  return `#verdicts&d=${toAddress(held)}`;
}

/** @param {boolean} isFenced @returns {import('./course.js').Scene['picture']} */
function deposits(isFenced) {
  const load = async () => {
    /** @type {Event[]} */ const run = await request('/api/paused-holder', { body: { fenced: isFenced } }),
      captions = run.map((event) => wordsOf(event, isFenced)[1]),
      steps = inSteps(captions, (step) => draw(run, step, isFenced));
    return { ...steps, pause: run.length - 2, lab: labAddress(run), run };
  };
  return (box, callbacks) =>
    new Stepper(box, { choices: [{ id: 'play', label: 'Ann continues', load }] }, callbacks);
}

const QUESTION = {
  ask: 'Ann continues, and sends her write. What is the balance then?',
  answers: ['$110', '$150', '$160'],
  right: (/** @type {any} */ { run }) => `$${run.at(-1).balance}`,
  todo: 'Let Ann continue.',
};

/** @type {import('./course.js').Scene[]} */
export const PAUSED_HOLDER = [
  {
    title: 'A lock whose holder is paused',
    text: `Programs elect a leader too: whoever gets a **lock** leads. It has a **lease**, so that it is free
      again after a crash. Here Ann adds $10 to an account under a lock, and Ben adds $50.`,
    ...QUESTION,
    picture: deposits(false),
    holds: ({ run }) => lostAt(run) === 50,
    why: () => [
      `Ben’s $50 is lost, although the lock never had two holders. A paused process notices nothing, so Ann
        wrote without the lock.`,
      `A longer lease only needs a longer pause. A check before the write does not help either: the pause can
        come between the two.`,
    ],
  },
  {
    title: 'The same run with a fencing token',
    text: `Each new holder of the lock gets a larger number, its **fencing token**, and sends it with every
      request. The account remembers the largest token that it has seen.`,
    ...QUESTION,
    picture: deposits(true),
    holds: ({ run }) => run.at(-1).kind === 'refuse',
    why: () => [
      `The account refuses Ann’s old token, so Ben’s deposit is safe. Ann gets an error, and can lock and
        read again.`,
      `This needs no clock. Raft does the same with its terms. Google’s lock service Chubby puts the token
        into a **sequencer**, and so does Synod.`,
    ],
  },
];
