// @ts-check
/** A slider for the moment of a fault. It shows the outcome of each moment that the reader has tried. */

import { h, put, update } from '../shell/dom.js';

/**
 * @typedef {{kind:keyof typeof SIGNS, says:string}} Outcome
 * @typedef {object} Moment
 * @property {string} invite label before the reader has moved the slider
 * @property {(moment:number) => string} says label afterwards
 * @property {number} min
 * @property {number} max
 * @property {number} step
 * @property {number} start
 */

/** All is well, nothing has happened, the matter is left open, and harm is done. */
const SIGNS = { good: '✓', none: '–', open: '?', bad: '✗' };

export class MomentSlider {
  /**
   * @param {HTMLElement} box @param {Moment} plan
   * @param {(moment:number) => Promise<Outcome|undefined>} run
   */
  constructor(box, plan, run) {
    const { min, max, step } = plan;
    this.plan = plan;
    this.run = run;
    /** @type {Map<number, Outcome>} */ this.tried = new Map();
    /** The choice to which the tried moments belong. */ this.choice = 0;
    /** The moment that waits for its run. @type {number|null} */ this.wanted = null;
    this.isBusy = false;

    this.label = h('span');
    this.marks = h('span', { class: 'moment-marks', 'aria-hidden': 'true' });
    // A click on the thumb tries its moment too.
    const follow = () => this.#follow();
    this.input = h('input', { type: 'range', min, max, step, oninput: follow, onclick: follow });
    box.append(h('label', { class: 'moment' }, this.label, h('span', {}, this.marks, this.input)));
    this.reset(null);
  }

  /** Returns to the start. The marks stay only for the same choice. @param {number|null} choice */
  reset(choice) {
    if (choice !== this.choice) this.tried.clear();
    this.choice = choice ?? 0;
    this.wanted = null;
    this.input.value = this.plan.start;
    put(this.label, { text: this.plan.invite });
    this.#drawMarks();
  }

  /** Runs one moment at a time, and skips those that the pointer has passed meanwhile. */
  async #follow() {
    this.wanted = Number(this.input.value);
    put(this.label, { text: this.plan.says(this.wanted) });
    if (this.isBusy) return;

    this.isBusy = true;
    while (this.wanted !== null) {
      const moment = this.wanted;
      this.wanted = null;
      const outcome = await this.run(moment);
      if (outcome) this.tried.set(moment, outcome);
      this.#drawMarks();
    }
    this.isBusy = false;
  }

  /** Of neighbours with the same outcome, only the first has its sign. */
  #drawMarks() {
    const { min, max, step } = this.plan;
    const kinds = Array.from(
      { length: (max - min) / step + 1 },
      (_, i) => this.tried.get(min + i * step)?.kind,
    );
    const marks = kinds.map((kind, i) =>
      h('i', { 'data-kind': kind, text: kind && kind !== kinds[i - 1] ? SIGNS[kind] : '' }),
    );
    update(this.marks, ...marks);
  }
}
