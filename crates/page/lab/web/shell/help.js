// @ts-check
/** Help: the keyboard shortcuts, and the symbols of the drawings. */

import { h, s } from './dom.js';

const KEYS = [
  ['Space', 'play or pause'],
  [', and .', 'previous or next event'],
  ['[ and ]', 'previous or next important event'],
  ['← →', 'move in time; with Shift, faster'],
  ['Home, End', 'start and end'],
  ['+ −', 'zoom the timeline'],
  ['1 to 9', 'select a node'],
  ['arrows, on a node', 'select the next node'],
  ['Enter, or C', 'crash or restart the node'],
  ['M, or the menu key', 'menu with all other faults'],
  ['Ctrl+Z', 'undo; with Shift, redo'],
  ['?', 'show this help'],
];

const SIGNS = [
  ['leader', 'leader: double ring'],
  ['candidate', 'candidate: dashed ring'],
  ['follower', 'follower: single ring'],
  ['crashed', 'crashed: hatch and cross'],
  ['paused', 'paused: two bars'],
];

const ARROWS = [
  ['entries', 'new entries', ''],
  ['beat', 'heartbeat', ''],
  ['ack', 'acknowledgement', '2 3'],
  ['ask', 'vote request', ''],
  ['vote', 'vote', '7 3'],
  ['pre-ask', 'pre-vote: checks if an election could be won', '1 3'],
  ['gossip', 'updates of a causal or eventual keyspace', ''],
  ['digest', 'list of the updates that a node has', '2 3'],
];

const DETAILS = `The arc around a node is its election timeout. The boxes beside a candidate or leader are its
  votes, and the line between them marks a majority. The arrows above are those of the timeline.`;

/** @param {any} dialog */
export function showHelp(dialog) {
  const close = h('button', { type: 'button', class: 'soft', text: 'Close', onclick: () => dialog.close() }),
    head = h('div', { class: 'help-head' }, h('h2', { id: 'help-title', text: 'Keys and symbols' }), close);
  const keys = KEYS.flatMap(([key, what]) => [h('dt', {}, h('kbd', { text: key })), h('dd', { text: what })]);
  const signs = [
    ...SIGNS.map(([kind, what]) => h('li', {}, sign(kind), what)),
    ...ARROWS.map(([kind, what, dash]) => h('li', {}, arrow(kind, dash), what)),
  ];
  const symbols = h(
    'div',
    {},
    h('ul', { class: 'signs' }, ...signs),
    h('p', { class: 'quiet-text', text: DETAILS }),
  );
  const columns = h('div', { class: 'help-columns' }, h('dl', { class: 'keys-list' }, ...keys), symbols);
  dialog.replaceChildren(head, columns);
  dialog.showModal();
}

/** @param {string} kind */
function sign(kind) {
  const g = s(
    'g',
    { class: `node ${kind}`, transform: 'translate(18 18)' },
    s('circle', { class: 'disc', r: 13 }),
    s('circle', { class: 'hatch', r: 13 }),
    s('circle', { class: 'inner', r: 9 }),
    s('path', { class: 'cross', d: 'M-6-6 6 6M6-6-6 6' }),
    s('path', { class: 'bars', d: 'M-4-5v10M4-5v10' }),
  );
  return s('svg', { viewBox: '0 0 36 36', width: 36, height: 36, 'aria-hidden': 'true' }, g);
}

/** @param {string} kind @param {string} dash */
function arrow(kind, dash) {
  const line = s('path', { d: 'M2 18H28', 'stroke-dasharray': dash || null }),
    tip = s('path', { class: 'tipped', d: 'M34 18l-7-4v8Z' });
  const look = { viewBox: '0 0 36 36', width: 36, height: 36, 'aria-hidden': 'true' };
  return s('svg', look, s('g', { class: `sample ${kind}` }, line, tip));
}
