// @ts-check
/**
 * The event table: the events around the cursor, in words. Screen readers get the drawings' content from it.
 */

import { h, put, update } from '../shell/dom.js';
import { clock, eventWords } from '../data/words.js';

/** Maximum number of rows before and after the cursor. */
const ROWS_BEFORE = 60;
const ROWS_AFTER = 60;
/** Interval in milliseconds at which the table follows a moving cursor. */
const REFRESH_MS = 250;

/** Filters: name, label, and the kinds of events. @type {[string, string, RegExp][]} */
const KINDS = [
  ['roles', 'roles and timers', /^(state|timeout)$/],
  ['messages', 'messages', /^(send|recv|drop|link)$/],
  ['disk', 'disk', /^(disk|record)$/],
  ['log', 'commits', /^commit$/],
  ['clients', 'clients', /^op$/],
  ['faults', 'faults and violations', /^(fault|note|violation|process|gap|hole)$/],
];

export class EventTable {
  /** @param {HTMLElement} panel @param {{seek:(t:number)=>void}} callbacks */
  constructor(panel, callbacks) {
    this.callbacks = callbacks;
    /** Filters that are turned off. */ this.off = new Set(['disk']);
    const filters = KINDS.map(([key, label]) => this.#filter(key, label));
    this.words = h('input', {
      type: 'search',
      placeholder: 'Filter by node, message or word',
      'aria-label': 'Filter events',
      oninput: () => this.refresh(),
    });
    this.body = h('tbody');
    this.note = h('p', { class: 'quiet-text' });
    const head = ['time', 'who', 'what'].map((text) => h('th', { scope: 'col', text })),
      table = h('table', { class: 'event-table' }, h('thead', {}, h('tr', {}, ...head)), this.body);
    this.scroll = h(
      'div',
      { class: 'scroll', tabindex: 0, role: 'region', 'aria-label': 'Events around the cursor' },
      table,
    );
    const group = h('div', { class: 'filters', role: 'group', 'aria-label': 'Kinds of events' }, ...filters);
    panel.append(group, this.words, this.note, this.scroll);
    this.panel = panel;
    this.last = 0;
    this.key = '';
    /** @type {any} */ this.trace = null;
    this.t = 0;
  }

  /** @param {string} key @param {string} label */
  #filter(key, label) {
    const toggle = () => {
      if (!this.off.delete(key)) this.off.add(key);
      put(button, { 'aria-pressed': String(!this.off.has(key)) });
      this.refresh();
    };
    const looks = { class: 'chip', text: label, 'aria-pressed': String(!this.off.has(key)) },
      button = h('button', { type: 'button', ...looks, onclick: toggle });
    return button;
  }

  refresh() {
    this.last = 0;
    this.key = '';
    if (this.trace) this.draw(this.trace, this.t);
  }

  /** @param {any} trace @param {number} t */
  draw(trace, t) {
    const now = performance.now();
    this.trace = trace;
    this.t = t;
    if (this.panel.hidden || now - this.last < REFRESH_MS) return;
    this.last = now;
    const { rows, at } = this.#collect(trace, t);
    const key = [trace.header.hash, rows[0]?.i, rows.length, at, this.words.value, ...this.off].join('/');
    if (key === this.key) return;
    this.key = key;
    update(this.body, ...rows.map((e, i) => this.#row(e, i === at, e.t > t)));
    put(this.note, { text: rows.length ? '' : 'No event near this moment matches.' });
    const current = this.body.querySelector('.current');
    if (current && !this.scroll.matches(':focus-within'))
      this.scroll.scrollTop = current.offsetTop - this.scroll.clientHeight * 0.45;
  }

  /** @param {any} e @param {boolean} isCurrent @param {boolean} isLater */
  #row(e, isCurrent, isLater) {
    const { who, what, detail } = eventWords(e, this.trace.header.protocol),
      seek = { text: clock(e.t, 4), title: 'Go to this moment', onclick: () => this.callbacks.seek(e.t) };
    return h(
      'tr',
      {
        key: e.i,
        class: `${isCurrent ? 'current' : ''}${isLater ? ' later' : ''}`,
        'data-kind': e.k,
        'aria-current': isCurrent ? 'time' : null,
      },
      h('td', {}, h('button', { type: 'button', class: 'at', ...seek })),
      h('td', { text: who }),
      h('td', {}, h('span', { text: what }), detail && h('small', { text: detail })),
    );
  }

  /**
   * Returns the matching events around `t`, and the index of the current one. @param {any} trace
   * @param {number} t
   */
  #collect(trace, t) {
    const hidden = KINDS.filter(([key]) => this.off.has(key)).map(([, , kinds]) => kinds),
      /** @type {string[]} */ words = this.words.value.trim().toLowerCase().split(/\s+/).filter(Boolean);
    const matches = (/** @type {any} */ e) => {
      if (hidden.some((kinds) => kinds.test(e.k))) return false;
      if (!words.length) return true;
      const text = Object.values(eventWords(e, trace.header.protocol)).join(' ').toLowerCase();
      return words.every((word) => text.includes(word));
    };
    const chunk = trace.chunkAt(t),
      events = chunk?.events ?? [],
      rows = [];
    const middle = chunk ? chunk.after(t) : 0;
    for (let i = middle - 1; i >= 0 && rows.length < ROWS_BEFORE; i--)
      if (matches(events[i])) rows.unshift(events[i]);
    const at = rows.length - 1;
    for (let i = middle; i < events.length && rows.length < at + ROWS_AFTER; i++)
      if (matches(events[i])) rows.push(events[i]);
    return { rows, at };
  }
}
