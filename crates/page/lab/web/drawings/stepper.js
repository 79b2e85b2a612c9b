// @ts-check
/**
 * A figure that shows a run event by event. It plays up to a pause, and the reader chooses one of the runs
 * that continue from there.
 */

import { h, put, update } from '../shell/dom.js';
import { Player } from '../shell/player.js';

/**
 * @typedef {object} Timeline
 * @property {{t:number, text:string}[]} events in order of time
 * @property {number} pause last moment that all choices have in common
 * @property {number} [stop] moment at which the run waits for the plan's `resume` button
 * @property {string} [lab] address of the run in the lab
 * @property {(box:HTMLElement, t:number) => void} draw
 */
/** @typedef {{id:string, label:string, load:() => Promise<Timeline>}} Choice */
/** @typedef {{choices:Choice[], resume?:string, note?:Element}} Plan */
/**
 * @typedef {{done:(run:any, t:number) => void, showError:(text:string) => void, still:boolean, begin?:() =>
 *   void}} Callbacks
 */

/** Units of a drawing in one em. */
const EM = 16;

export class Stepper {
  /** @param {HTMLElement} box @param {Plan} plan @param {Callbacks} callbacks */
  constructor(box, plan, callbacks) {
    this.plan = plan;
    this.callbacks = callbacks;
    this.asked = 0;
    /** @type {Timeline|null} */ this.timeline = null;
    this.drawing = h('div', { class: 'stepper-drawing' });
    this.player = new Player((t) => this.timeline?.draw(this.drawing, t), callbacks.still);
    this.buttons = plan.choices.map((one) => verb(one.id, one.label, () => this.choose(one)));
    this.resume = verb('resume', plan.resume ?? '', () => this.#finish(this.timeline?.stop ?? 0));
    this.verbs = h('div', { class: 'stepper-verbs' }, ...this.buttons, !!plan.resume && this.resume);
    const foot = h('div', { class: 'stepper-foot' }, this.verbs, this.player.controls);
    this.box = h('div', { class: 'stepper' }, this.player.caption, this.drawing, foot, plan.note);
    box.replaceChildren(this.box);
    new ResizeObserver(() => this.timeline?.draw(this.drawing, this.player.t)).observe(this.drawing);
  }

  async open() {
    const timeline = await this.#load(this.plan.choices[0]);
    if (timeline) this.#play(timeline.events[0].t, timeline.pause);
  }

  allow() {
    put(this.box, { 'data-allowed': true });
  }

  /** Shows the end of the first choice. */
  async show() {
    await this.choose(this.plan.choices[0]);
    if (this.timeline?.stop !== undefined) this.#finish(this.timeline.stop);
  }

  stop() {
    this.asked += 1;
    this.player.stop();
  }

  lab() {
    return this.timeline?.lab;
  }

  /** Loads a run, and plays it from its pause. @param {Choice} choice */
  async choose(choice) {
    this.callbacks.begin?.();
    const timeline = await this.#load(choice);
    if (!timeline) return;
    put(this.box, { 'data-choice': choice.id, 'data-resumable': false });
    for (const button of this.buttons)
      put(button, { 'aria-current': button.dataset.verb === choice.id && 'true' });
    if (timeline.stop === undefined) this.#finish(timeline.pause);
    else this.#play(timeline.pause, timeline.stop, () => put(this.box, { 'data-resumable': true }));
  }

  /** Returns null after an error, or if another run was chosen meanwhile. @param {Choice} choice */
  async #load(choice) {
    const asked = ++this.asked;
    try {
      const timeline = await choice.load();
      if (asked !== this.asked) return null;
      this.timeline = timeline;
      return timeline;
    } catch (error) {
      if (asked === this.asked) this.callbacks.showError(/** @type {Error} */ (error).message);
      return null;
    }
  }

  /** @param {number} from */
  #finish(from) {
    const { timeline } = this,
      end = timeline?.events.at(-1)?.t ?? 0;
    this.#play(from, end, () => this.callbacks.done(timeline, end));
  }

  /** Later events stay out of reach. @param {number} from @param {number} to @param {() => void} [then] */
  #play(from, to, then) {
    this.player.load(this.timeline?.events.filter((e) => e.t <= to) ?? []);
    this.player.seek(from);
    this.player.play(to, then);
  }
}

/**
 * Returns the events and the drawing of a timeline that changes only at its events. Their times are 0, 1, 2…
 * @param {string[]} texts @param {(step:number) => Element} draw
 * @returns {Pick<Timeline, 'events'|'draw'>}
 */
export function inSteps(texts, draw) {
  let shown = -1;
  return {
    events: texts.map((text, t) => ({ t, text })),
    draw: (box, t) => {
      if (Math.floor(t) === shown) return;
      shown = Math.floor(t);
      update(box, draw(shown));
    },
  };
}

/** Returns the size of an element in units that grow with its font. @param {HTMLElement} box */
export function sizeOf(box) {
  const scale = EM / (parseFloat(getComputedStyle(box).fontSize) || EM);
  return { width: Math.floor(box.clientWidth * scale), height: Math.floor(box.clientHeight * scale) };
}

/** @param {string} id @param {string} text @param {() => void} onclick @returns {HTMLButtonElement} */
export function verb(id, text, onclick) {
  return h('button', { type: 'button', class: 'verb', 'data-verb': id, text, onclick });
}
