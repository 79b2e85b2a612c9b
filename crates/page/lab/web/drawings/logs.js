// @ts-check
/** All logs of a cluster, aligned by index. */

import { entryState } from '../data/view.js';
import { epochNumber, epochWord } from '../data/words.js';
import { h, put, update } from '../shell/dom.js';

const STATES = { memory: 'in memory', disk: 'on disk', committed: 'committed' };

export class Logs {
  /** @param {number} length number of columns; longer logs show their ends */
  constructor(length) {
    this.length = length;
    this.table = h('table', { class: 'logs', 'aria-label': 'All logs, aligned by index' });
    const legend = Object.entries(STATES).map(([state, text]) =>
      h('span', { class: 'log-entry', 'data-state': state, text }),
    );
    this.key = h('span');
    this.box = h('div', { class: 'logs-box' }, this.table, h('p', {}, ...legend, this.key));
  }

  /**
   * @param {import('../data/view.js').View} v @param {string} protocol
   * @param {{t:number, node:string, index:number, label:string}[]} [replaced] overwritten entries
   */
  draw(v, protocol, replaced = []) {
    const word = epochWord(protocol);
    put(this.key, { text: `${word[0]}1: ${word} 1` });
    const first = Math.max(this.length, ...v.nodes.map((n) => n.last)) + 1 - this.length,
      columns = Array.from({ length: this.length }, (_, i) => first + i),
      head = ['log', ...columns].map((text) => h('th', { scope: 'col', text }));
    const rows = v.nodes.map((n) => {
      const dropped = replaced.filter((one) => one.node === n.id && one.t <= v.t);
      return h(
        'tr',
        { class: n.up ? n.role : 'crashed', 'data-log': n.id },
        h('th', { scope: 'row', text: n.id }),
        ...columns.map((index) =>
          cell(n, index, word[0], dropped.findLast((one) => one.index === index)?.label),
        ),
      );
    });
    update(this.table, h('thead', {}, h('tr', {}, ...head)), h('tbody', {}, ...rows));
  }
}

/**
 * @param {import('../data/view.js').NodeView} n @param {number} index
 * @param {string} letter abbreviates the protocol's word for a term
 * @param {string} [dropped] the entry that was here before
 */
function cell(n, index, letter, dropped) {
  const entry = n.up || index <= n.durable ? n.log.find(([at]) => at === index) : undefined,
    state = entryState(n, index),
    looks = { class: 'log-entry', 'data-state': state, title: STATES[state] };
  return h(
    'td',
    {},
    entry &&
      h(
        'span',
        looks,
        dropped && h('del', { text: dropped }),
        entry[2],
        h('i', { text: letter + epochNumber(entry[1]) }),
      ),
  );
}
