// @ts-check
/** Playback of a picture: a caption, a button that plays and pauses, and a slider. */

import { calm, h, put, s } from './dom.js';

/** @typedef {{t:number, text:string}} Caption a text from a moment on, in the picture's own unit of time */

/** Time for which a caption is shown: a fixed part, and reading time for each letter. */
const CAPTION_MS = 600;
const LETTER_MS = 28;
/** A longer frame counts as this long, so that a hidden tab skips no captions. */
const FRAME_MS_MAX = 250;
const ICONS = { Play: 'M6 4l10 6-10 6z', Pause: 'M5 4h3.500v12H5zM11.500 4H15v12h-3.500z' };
/** Number of captions by which a key moves the slider. @type {Record<string, number>} */
const KEYS = { ArrowRight: 1, ArrowUp: 1, ArrowLeft: -1, ArrowDown: -1 };

export class Player {
  /**
   * @param {(t:number) => void} draw
   * @param {HTMLElement} caption
   * @param {number} [speedMax] maximum of the picture's time that passes in a millisecond, on average
   */
  constructor(draw, caption, speedMax = Infinity) {
    this.draw = draw;
    this.caption = caption;
    this.speedMax = speedMax;
    /** @type {Caption[]} */ this.captions = [];
    /** @type {number[]} */ this.moments = [];
    /** Number of the current caption. Its fraction is the progress towards the next one. */
    this.position = 0;
    this.t = 0;
    this.frame = 0;
    /**
     * Called at the end of the current play, also if the reader moves there.
     * @type {(() => void)|undefined}
     */
    this.then = undefined;

    this.icon = s('path');
    this.toggle = h(
      'button',
      { type: 'button', class: 'playback-toggle', onclick: () => this.#toggle() },
      s('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, this.icon),
    );
    this.slider = h('input', {
      type: 'range',
      min: 0,
      step: 'any',
      'aria-label': 'Time',
      oninput: () => this.#jump(Number(this.slider.value)),
      onkeydown: (/** @type {KeyboardEvent} */ e) => this.#onKey(e),
    });
    this.controls = h('div', { class: 'playback' }, this.toggle, this.slider);
    this.pause();
  }

  /**
   * Replaces the captions, and cancels the current play.
   * @param {Caption[]} captions in order of time
   * @param {number[]} [moments] at which the picture changes. Long waits between them pass faster
   */
  load(captions, moments = []) {
    this.pause();
    this.then = undefined;
    this.captions = captions;
    this.moments = moments;
    put(this.slider, { max: this.last });
  }

  /** Position of the last caption. */
  get last() {
    return Math.max(0, this.captions.length - 1);
  }

  /** @param {number} position */
  seek(position) {
    const { text } = this.captions[Math.floor(position)];
    this.position = position;
    this.t = this.#timeAt(position);
    put(this.caption, { text });
    put(this.slider, { 'aria-valuetext': text });
    this.slider.value = String(position);
    this.draw(this.t);
  }

  /**
   * Plays to the end, or jumps there if the reader has asked for reduced motion.
   * @param {number} position @param {() => void} [then]
   */
  play(position, then) {
    this.then = then;
    if (calm()) return this.#jump(this.last);
    this.seek(position);
    this.resume();
  }

  resume() {
    let before = performance.now();
    const frame = (/** @type {number} */ now) => {
      const passed = Math.min(FRAME_MS_MAX, Math.max(0, now - before));
      const position = this.position + passed / this.#lengthMs();
      before = now;
      if (position >= this.last) return this.#jump(this.last);
      this.frame = requestAnimationFrame(frame);
      this.seek(position);
    };
    cancelAnimationFrame(this.frame);
    this.frame = requestAnimationFrame(frame);
    this.#offer('Pause');
  }

  pause() {
    cancelAnimationFrame(this.frame);
    this.frame = 0;
    this.#offer('Play');
  }

  /** @param {'Play'|'Pause'} action */
  #offer(action) {
    put(this.toggle, { 'aria-label': action, title: action });
    put(this.icon, { d: ICONS[action] });
  }

  /** Returns the time for which the current caption is shown. */
  #lengthMs() {
    const [{ t, text }, next] = this.captions.slice(Math.floor(this.position));
    return Math.max(CAPTION_MS + LETTER_MS * text.length, ((next?.t ?? t) - t) / this.speedMax);
  }

  /** @param {number} position */
  #timeAt(position) {
    const [from, to] = this.captions.slice(Math.floor(position));
    if (!to) return from.t;

    const knots = [from.t, ...this.moments.filter((t) => t > from.t && t < to.t), to.t];
    const weights = knots.slice(1).map((t, i) => Math.sqrt(t - knots[i]));
    let rest = (position % 1) * weights.reduce((sum, weight) => sum + weight);
    for (const [i, weight] of weights.entries()) {
      if (rest < weight) return knots[i] + (rest / weight) * (knots[i + 1] - knots[i]);
      rest -= weight;
    }
    return to.t;
  }

  /** @param {number} position */
  #jump(position) {
    const { then } = this;
    if (!this.captions.length) return;
    this.pause();
    this.seek(Math.max(0, Math.min(this.last, position)));
    if (position < this.last) return;
    this.then = undefined;
    then?.();
  }

  /** @param {KeyboardEvent} e */
  #onKey(e) {
    const by = KEYS[e.key];
    if (!by) return;
    e.preventDefault();
    this.#jump((by > 0 ? Math.floor(this.position) : Math.ceil(this.position)) + by);
  }

  #toggle() {
    if (this.frame || !this.captions.length) return this.pause();
    if (this.position === this.last) this.seek(0);
    this.resume();
  }
}
