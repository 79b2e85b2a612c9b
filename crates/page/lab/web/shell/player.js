// @ts-check
/** Playback of a picture, event by event: one caption for each event, and controls that move between them. */

import { h, put, s } from './dom.js';

/** @typedef {{t:number, text:string}} Caption an event at a moment, in the picture's own unit of time */

/** Time from one event to the next: a fixed part, and reading time for each letter of the caption. */
const EVENT_MS = 600;
const LETTER_MS = 20;
/** A longer frame counts as this long, so that a hidden tab skips no events. */
const FRAME_MS_MAX = 250;

export class Player {
  /**
   * @param {(t:number) => void} draw
   * @param {boolean} still true if `play` jumps to its end; the Play button always animates
   * @param {number} [speedMax] maximum of the picture's time that passes in a millisecond, on average
   */
  constructor(draw, still, speedMax = Infinity) {
    this.draw = draw;
    this.still = still;
    this.speedMax = speedMax;
    /** @type {Caption[]} */ this.events = [];
    this.t = 0;
    this.frame = 0;
    /** End of the current play. A pause keeps it. @type {{t:number, then?:() => void}|null} */
    this.goal = null;
    this.caption = h('p', { class: 'playback-caption run-says', role: 'status' });
    this.toggle = h('button', { type: 'button', class: 'run-play', onclick: () => this.#toggle() });
    this.back = arrow('back', 'Previous event (,)', 'M13 5l-5 5 5 5M5 5v10', () => this.#step(-1));
    this.on = arrow('on', 'Next event (.)', 'M7 5l5 5-5 5M15 5v10', () => this.#step(1));
    const oninput = () => this.#jump(this.events[Number(this.slider.value)]);
    this.slider = h('input', { type: 'range', min: 0, max: 0, 'aria-label': 'Event', oninput });
    this.count = h('span', { class: 'playback-count' });
    this.controls = h('div', { class: 'playback' }, this.back, this.toggle, this.on, this.slider, this.count);
    this.stop();
  }

  /** Replaces the events, and cancels the current play. @param {Caption[]} events in order of time */
  load(events) {
    this.stop();
    this.goal = null;
    this.events = events;
    put(this.slider, { max: events.length - 1 });
  }

  /** @param {number} t */
  seek(t) {
    this.t = t;
    const { events } = this,
      at = events.findLastIndex((e) => e.t <= t),
      text = events[at]?.text ?? '';
    put(this.caption, { text });
    put(this.slider, { 'aria-valuetext': text });
    this.slider.value = String(at);
    put(this.count, { text: `${at + 1} / ${events.length}` });
    // A disabled button would lose the focus.
    put(this.back, { 'aria-disabled': String(!events.some((e) => e.t < t)) });
    put(this.on, { 'aria-disabled': String(at === events.length - 1 && !this.goal) });
    this.draw(t);
  }

  /**
   * Plays up to a moment. Calls `then` on arrival, also if the reader pauses or steps there.
   * @param {number} until @param {() => void} [then]
   */
  play(until, then) {
    this.goal = { t: until, then };
    if (this.still || this.t >= until) this.#jump(this.goal);
    else this.#animate(until);
  }

  stop() {
    cancelAnimationFrame(this.frame);
    this.frame = 0;
    put(this.toggle, { text: 'Play' });
  }

  /** Moves to the next event, and from there on to `until`. @param {number} until */
  #animate(until) {
    cancelAnimationFrame(this.frame);
    this.seek(this.t);
    const from = this.t,
      to = Math.min(until, this.events.find((e) => e.t > from)?.t ?? until),
      readingMs = EVENT_MS + LETTER_MS * this.caption.textContent.length,
      lengthMs = Math.max(readingMs, (to - from) / this.speedMax);
    let last = performance.now(),
      share = 0;
    const frame = (/** @type {number} */ now) => {
      share += Math.min(FRAME_MS_MAX, Math.max(0, now - last)) / lengthMs;
      last = now;
      if (share >= 1) {
        this.t = to;
        return to < until ? this.#animate(until) : this.#jump({ t: until });
      }
      this.frame = requestAnimationFrame(frame);
      // Time slows down around events, and is steady during a long wait.
      this.seek(from + (to - from) * (lengthMs > readingMs ? share : share * share * (3 - 2 * share)));
    };
    this.frame = requestAnimationFrame(frame);
    put(this.toggle, { text: 'Pause' });
  }

  /** @param {{t:number}|null|undefined} moment */
  #jump(moment) {
    if (!moment) return;
    this.stop();
    const { goal } = this,
      hasArrived = goal && (moment.t >= goal.t || moment === this.events.at(-1));
    if (hasArrived) this.goal = null;
    this.seek(hasArrived ? Math.max(moment.t, goal.t) : moment.t);
    if (hasArrived) goal.then?.();
  }

  /** @param {number} by */
  #step(by) {
    const { events, t } = this;
    this.#jump(by > 0 ? (events.find((e) => e.t > t) ?? this.goal) : events.findLast((e) => e.t < t));
  }

  #toggle() {
    const end = this.goal ?? this.events.at(-1);
    if (this.frame || !end) return this.stop();
    if (this.t >= end.t) this.t = this.events[0].t;
    this.#animate(end.t);
  }
}

/** @param {string} name @param {string} label @param {string} d @param {() => void} onclick */
function arrow(name, label, d, onclick) {
  const icon = s('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, s('path', { d })),
    words = { title: label, 'aria-label': label };
  return h('button', { type: 'button', class: `playback-${name}`, ...words, onclick }, icon);
}
