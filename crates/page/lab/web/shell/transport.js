// @ts-check
/** The playback bar: play, step, speed, and a timeline of the whole run with its important events. */

import { h, put, s } from './dom.js';
import { clock } from '../data/words.js';

/** Playback speeds, in nanoseconds of the run for each second. */
const SPEEDS = [5e6, 20e6, 40e6, 100e6, 200e6, 400e6, 1e9, 4e9];

/** @param {number} ns */
function amount(ns) {
  return ns >= 1e9 ? `${ns / 1e9} s` : `${ns / 1e6} ms`;
}

const ICON = {
  play: 'M6 4.500v11l9-5.500Z',
  pause: 'M6 4.500h3v11H6ZM11 4.500h3v11h-3Z',
  back: 'M13.500 5 7.500 10l6 5ZM5.500 5v10',
  step: 'M6.500 5l6 5-6 5ZM14.500 5v10',
  before: 'M10 5 5 10l5 5M15 5l-5 5 5 5',
  next: 'm10 5 5 5-5 5M5 5l5 5-5 5',
  end: 'M5 5l7 5-7 5ZM14.500 5v10',
};

export class Transport {
  /**
   * @param {HTMLElement} bar
   * @param {{toggle:()=>void, step:(by:number)=>void, jump:(by:number)=>void, seek:(t:number)=>void,
   * end:()=>void, speed:(ns:number)=>void, hold:()=>void}} callbacks
   */
  constructor(bar, callbacks) {
    /** @type {(id:string, title:string, d:string, onclick:() => void, kind?:string) => any} */
    const button = (id, title, d, onclick, kind = '') => {
      const looks = { id, title, 'aria-label': title, class: `key ${kind}` };
      return h('button', { type: 'button', ...looks, onclick }, svg(d, kind));
    };
    this.play = button('play', 'Play (space)', ICON.play, callbacks.toggle, 'main');
    this.end = button('to-end', 'To the end (End)', ICON.end, callbacks.end);
    const keys = h(
      'div',
      { class: 'keys' },
      button('jump-back', 'Previous important event ([)', ICON.before, () => callbacks.jump(-1)),
      button('step-back', 'Previous event (comma)', ICON.back, () => callbacks.step(-1)),
      this.play,
      button('step', 'Next event (full stop)', ICON.step, () => callbacks.step(1)),
      button('jump', 'Next important event (])', ICON.next, () => callbacks.jump(1)),
      this.end,
    );
    this.now = h('output', { class: 'now', 'aria-label': 'Time in the run' });
    this.speed = h('select', {
      id: 'speed',
      'aria-label': 'Speed',
      onchange: () => callbacks.speed(Number(this.speed.value)),
    });
    const per = innerWidth < 900 ? '/s' : ' per second';
    for (const ns of SPEEDS) this.speed.append(h('option', { value: ns, text: `${amount(ns)}${per}` }));
    this.rate = h('span', { class: 'rate' }, this.speed);
    this.marks = h('div', { class: 'track-marks' });
    this.window = h('div', { class: 'track-window' });
    this.done = h('div', { class: 'track-done' });
    this.knob = h('div', { class: 'track-knob' });
    const parts = [h('div', { class: 'track-line' }), this.window, this.done, this.marks, this.knob],
      slider = { role: 'slider', tabindex: 0, 'aria-label': 'Time', 'aria-valuemin': 0 };
    this.track = h('div', { class: 'track', ...slider }, ...parts);
    this.#drag(callbacks);
    this.callbacks = callbacks;
    bar.replaceChildren(keys, this.track, this.now, this.rate);
    /** @type {any} */ this.trace = null;
  }

  /** @param {any} callbacks */
  #drag(callbacks) {
    const at = (/** @type {PointerEvent} */ e) => {
      const box = this.track.getBoundingClientRect(),
        share = Math.max(0, Math.min(1, (e.clientX - box.left - 8) / (box.width - 16)));
      callbacks.seek(this.trace.start + share * (this.trace.until - this.trace.start));
    };
    this.track.addEventListener('pointerdown', (/** @type {PointerEvent} */ e) => {
      if (!this.trace) return;
      this.track.setPointerCapture(e.pointerId);
      callbacks.hold();
      at(e);
    });
    this.track.addEventListener('pointermove', (/** @type {PointerEvent} */ e) => {
      if (this.track.hasPointerCapture(e.pointerId)) at(e);
    });
  }

  /** @param {any} trace */
  show(trace) {
    this.trace = trace;
    this.#drawMarks();
  }

  #drawMarks() {
    const { start, until, header } = this.trace,
      span = until - start || 1;
    this.marks.replaceChildren(
      ...header.marks
        .filter((/** @type {any} */ m) => m.t >= start)
        .map((/** @type {any} */ m) => {
          const mark = h('span', { class: `mark ${m.kind}`, title: `${m.label} at ${clock(m.t)}` });
          mark.style.left = `${((m.t - start) / span) * 100}%`;
          return mark;
        }),
    );
  }

  /** @param {{t:number, playing:boolean, from:number, to:number, speed:number}} now */
  draw({ t, playing, from, to, speed }) {
    if (!this.trace) return;
    const { start, until } = this.trace,
      span = until - start || 1;
    const share = (/** @type {number} */ x) =>
      `${(Math.max(0, Math.min(1, (x - start) / span)) * 100).toFixed(3)}%`;
    this.knob.style.left = share(t);
    this.done.style.width = share(t);
    this.window.style.left = share(from);
    this.window.style.right = `calc(100% - ${share(to)})`;
    put(this.track, {
      'aria-valuemax': Math.round(until / 1e6),
      'aria-valuenow': Math.round(t / 1e6),
      'aria-valuetext': clock(t),
    });
    put(this.now, { text: clock(t) });
    put(this.play, {
      title: playing ? 'Pause (space)' : 'Play (space)',
      'aria-label': playing ? 'Pause (space)' : 'Play (space)',
    });
    put(this.play.firstChild.firstChild, { d: playing ? ICON.pause : ICON.play });
    if (Number(this.speed.value) !== speed) this.speed.value = String(speed);
  }
}

/** @param {string} d @param {string} kind */
function svg(d, kind) {
  const path = s('path', { d, class: kind === 'main' ? 'full' : null });
  return s('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, path);
}
