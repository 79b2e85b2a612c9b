// @ts-check
/** The two tables of the essay: consensus protocols, and ways to pay Bob. */

import { DUEL_SCRIPT, PROTOCOLS } from '../data/protocols.js';
import { DEFAULT_SCRIPT, simAddress, withProtocol } from '../data/script.js';
import { duration } from '../data/words.js';
import { h } from '../shell/dom.js';
import { APPROACHES, answerTime, outcomeOf, record, transferAddress } from '../transfer/recording.js';

/** @type {import('./figure.js').Plan} */
export const USERS = {
  create: () => ({ open: async () => {}, draw: users, lab: () => '#compare' }),
};

function users() {
  const paxos = [
    h('a', { href: simAddress({ script: DUEL_SCRIPT }), text: 'Paxos' }),
    'the basis of Multi-Paxos',
    'Agrees on one value in two phases: prepare and accept. Known as hard to understand.',
  ];
  const others = PROTOCOLS.map(({ id, name, use, idea }) => {
    const href = simAddress({ script: withProtocol(DEFAULT_SCRIPT, id) });
    return [h('a', { href, text: name }), use, idea];
  });
  return table(['Protocol', 'Used by', 'Key idea'], [paxos, ...others]);
}

/** The advantage and the disadvantage of each approach. @type {Record<string, [string, string]>} */
const TRADE_OFFS = {
  '2pc': ['All or nothing, and isolated', 'Blocks while its coordinator is down'],
  '2pc-replicated': ['Survives a crash', 'Needs three nodes'],
  '3pc': ['Survives a crash', 'A partition can split the decision'],
  saga: ['No locks', 'Needs compensations; not isolated'],
  avoid: ['Simple and fast', 'Not always possible'],
};

/** The coordinator is down for 3 s. @type {import('../transfer/recording.js').Fault[]} */
const OUTAGE = [
  { at: 70e6, kind: 'crash', whom: 'c' },
  { at: 3.07e9, kind: 'start', whom: 'c' },
];
const UNTIL_NS = 5e9;

/** @type {import('./figure.js').Plan} */
export const COSTS = {
  create: (figure) => {
    /** @type {import('../transfer/recording.js').Answer|undefined} */ let answer;
    const open = async () => {
      answer = await record({ faults: OUTAGE, refused: false, until: UNTIL_NS });
      figure.draw();
    };
    return { open, draw: () => costs(answer), lab: () => transferAddress(OUTAGE, false, '2pc') };
  },
};

/** @param {import('../transfer/recording.js').Answer|undefined} answer */
function costs(answer) {
  const rows = Object.entries(TRADE_OFFS).map(([id, words]) => {
    const measured = answer?.recordings.find((one) => one.recording.protocol === id);
    if (!answer || !measured) return [APPROACHES[id][0], ...words, '…', '…', '…'];

    const { locked } = outcomeOf(measured.recording, UNTIL_NS);
    const numbers = [
      `${measured.cost.messages}`,
      duration(answerTime(answer, measured)),
      locked ? duration(locked) : 'never',
    ];
    return [APPROACHES[id][0], ...words, ...numbers];
  });
  return table(
    ['Approach', 'Advantage', 'Disadvantage', 'Messages with banks', 'Ann waits', 'Locked in a 3 s outage'],
    rows,
  );
}

/** @param {string[]} head @param {(Node|string)[][]} rows */
function table(head, rows) {
  const row = (/** @type {(Node|string)[]} */ cells) =>
    head.map((name, i) =>
      i ? h('td', { 'data-head': name }, cells[i]) : h('th', { scope: 'row' }, cells[i]),
    );
  return h(
    'table',
    { class: 'overview', 'data-columns': head.length },
    h('thead', {}, h('tr', {}, ...head.map((text) => h('th', { scope: 'col', text })))),
    h('tbody', {}, ...rows.map((cells) => h('tr', {}, ...row(cells)))),
  );
}
