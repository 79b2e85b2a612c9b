// @ts-check
/** The state of one node in the protocol's own terms: role, timer, log and fields. */

import { h, put, update } from '../shell/dom.js';
import { duration, epochNumber, epochWord, isBanking, roleWord, waits } from '../data/words.js';

/** @typedef {import('../data/view.js').View} View */
/** @typedef {import('../data/view.js').NodeView} NodeView */

/** Start of a timer of which only the end is known. */
const TIMER_NS = 1e9;
/** Explanation of the log entry `compare`. */
const COMPARE = 'compare: the members check that their states have the same digest';

export class Inspector {
  /**
   * @param {HTMLElement} panel
   * @param {{select:(id:string)=>void, menu:(id:string, at:DOMRect)=>void}} callbacks
   */
  constructor(panel, callbacks) {
    this.callbacks = callbacks;
    this.picker = h('div', { class: 'picker', role: 'group', 'aria-label': 'Node' });
    this.title = h('h2');
    this.more = h('button', {
      type: 'button',
      class: 'soft',
      text: 'Inject a fault…',
      'aria-haspopup': 'menu',
      onclick: () => callbacks.menu(this.id, this.more.getBoundingClientRect()),
    });
    this.waits = h('p', { class: 'waits' });
    this.timer = h('div', { class: 'meter', 'aria-hidden': 'true' }, h('div'));
    this.timerText = h('p', { class: 'meter-text' });
    this.log = h('tbody');
    this.fields = h('dl', { class: 'fields' });
    this.head = h('tr');
    this.box = h(
      'div',
      { class: 'inspector', hidden: true },
      this.picker,
      h('div', { class: 'node-head' }, this.title, this.more),
      this.waits,
      this.timer,
      this.timerText,
      h('h3', { text: 'Log' }),
      h('table', { class: 'log-table' }, h('thead', {}, this.head), this.log),
      h('h3', { text: 'State' }),
      this.fields,
    );
    this.none = h('p', { class: 'quiet-text', text: 'There is no node to show.' });
    panel.append(this.none, this.box);
    this.id = '';
    this.shown = '';
  }

  /** @param {View} v @param {string} id @param {string} protocol @param {boolean} breakable */
  draw(v, id, protocol, breakable) {
    const n = v.byId.get(id);
    this.id = id;
    this.box.hidden = !n;
    this.none.hidden = !!n;
    if (!n) return;
    this.more.hidden = !breakable;
    update(this.picker, ...v.nodes.map((x) => this.#pick(x.id)));
    const word = epochWord(protocol),
      own = roleWord(n.role, protocol),
      role = !n.up ? 'crashed' : n.paused ? `paused ${own}` : own;
    const epoch = isBanking(protocol) ? '' : ` in ${word} ${epochNumber(n.epoch)}`;
    put(this.title, { text: `${id}, ${role}${epoch}` });
    put(this.waits, { text: waits(v, id, protocol) });
    this.#timer(n, v.t);
    // The log and the fields change far less often than the time.
    const looks = JSON.stringify([id, word, n.base, n.log, n.committed, n.durable, n.fields, n.last]);
    if (looks === this.shown) return;
    this.shown = looks;
    update(this.head, ...['#', word, 'entry', 'status'].map((text) => h('th', { scope: 'col', text })));
    update(this.log, ...logRows(n));
    const fields = n.fields.flatMap(([name, text]) => [h('dt', { text: name }), h('dd', { text })]);
    update(this.fields, ...fields);
  }

  /** @param {string} id */
  #pick(id) {
    const attributes = { onclick: () => this.callbacks.select(id), 'aria-pressed': String(id === this.id) };
    return h('button', { type: 'button', key: id, text: id, 'data-pick': id, ...attributes });
  }

  /** @param {NodeView} n @param {number} t */
  #timer(n, t) {
    const runs = n.up && n.deadline !== null && !n.paused;
    this.timer.hidden = this.timerText.hidden = !runs;
    if (!runs) return;
    const end = Number(n.deadline),
      span = Math.max(1, end - (n.deadlineFrom ?? end - TIMER_NS)),
      left = Math.max(0, end - t);
    this.timer.firstChild.style.width = `${Math.min(100, (left / span) * 100)}%`;
    const what = n.role === 'leader' ? 'Next heartbeat' : 'Its timer expires';
    put(this.timerText, { text: `${what} in ${duration(left)}` });
  }
}

/** The log, latest entry first. @param {NodeView} n */
function logRows(n) {
  const rows = n.log.map((entry) => logRow(n, entry)).reverse(),
    before = n.last - n.log.length;
  const note = (/** @type {string} */ text) =>
    h('tr', { key: 'note' }, h('td', { colspan: 4, class: 'quiet-text', text }));
  const cut = n.base ? ` Entries up to ${n.base} are in its snapshot.` : '';
  if (before > 0) rows.push(note(`${before} earlier ${before === 1 ? 'entry' : 'entries'}.${cut}`));
  return rows.length ? rows : [note('The log is empty.')];
}

/** @param {NodeView} n @param {[number, number, string]} entry */
function logRow(n, [index, epoch, label]) {
  const kind = index <= n.committed ? 'committed' : index <= n.durable ? 'durable' : '',
    held = { committed: 'committed', durable: 'on disk', '': 'in memory' }[kind];
  return h(
    'tr',
    { class: kind, key: index },
    h('td', { text: index }),
    h('td', { text: epochNumber(epoch) }),
    h('td', { class: 'entry-text', text: label, title: label === 'compare' ? COMPARE : label }),
    h('td', {}, h('span', { class: 'held', text: held })),
  );
}
