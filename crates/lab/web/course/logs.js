// @ts-check
/** All logs of a cluster, aligned by index. */

import { h, update } from '../shell/dom.js';

/** Number of columns. Longer logs show their ends. */
const SHOWN = 5;
const STATES = { volatile: 'in memory', durable: 'on disk', committed: 'committed' };

export class Logs {
  constructor() {
    this.table = h('table', { class: 'logs', 'aria-label': 'All logs, aligned by index' });
    const legend = Object.entries(STATES).map(([state, text]) =>
      h('span', { class: `log-entry ${state}`, text }),
    );
    this.box = h('div', { class: 'logs-box' }, this.table, h('p', {}, ...legend, 't1: term 1'));
  }

  /** @param {import('../data/view.js').View} v @param {import('./captions.js').Narration} run */
  draw(v, { replaced }) {
    const first = Math.max(SHOWN, ...v.nodes.map((n) => n.last)) + 1 - SHOWN,
      columns = Array.from({ length: SHOWN }, (_, i) => first + i),
      head = ['log', ...columns].map((text) => h('th', { scope: 'col', text }));
    const rows = v.nodes.map((n) => {
      const dropped = replaced.filter((one) => one.node === n.id && one.t <= v.t);
      return h(
        'tr',
        { class: n.up ? n.role : 'crashed', 'data-log': n.id },
        h('th', { scope: 'row', text: n.id }),
        ...columns.map((index) => cell(n, index, dropped.findLast((one) => one.index === index)?.label)),
      );
    });
    update(this.table, h('thead', {}, h('tr', {}, ...head)), h('tbody', {}, ...rows));
  }
}

/**
 * @param {import('../data/view.js').NodeView} n @param {number} index
 * @param {string} [dropped] the entry that was here before
 */
function cell({ log, committed, durable, up }, index, dropped) {
  const entry = up || index <= durable ? log.find(([at]) => at === index) : undefined,
    state = index <= committed ? 'committed' : index <= durable ? 'durable' : 'volatile',
    looks = { class: `log-entry ${state}`, title: STATES[state] };
  return h(
    'td',
    {},
    entry &&
      h('span', looks, dropped && h('del', { text: dropped }), entry[2], h('i', { text: `t${entry[1]}` })),
  );
}
