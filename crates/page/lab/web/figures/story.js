// @ts-check
/**
 * A figure that plays a run. It opens before its decision, and each of the reader's choices continues with a
 * run of its own.
 *
 * Captions are written by hand, and each comes with a claim about the state of the run. A caption appears
 * when its claim first holds, and the claim must keep holding until the next caption replaces it. So no
 * caption has a time that could go out of date, and none can stand beside a frame that contradicts it.
 */

import { calm, put } from '../shell/dom.js';
import { Player } from '../shell/player.js';
import { action } from './figure.js';

/** @template State @typedef {[text:string, claim:(state:State) => unknown][]} Captions */
/**
 * @typedef {object} Run
 * @property {import('../shell/player.js').Caption[]} captions
 * @property {number[]} moments all times at which the state changes, from the opening on
 * @property {(t:number, size:import('./figure.js').Size) => Element} draw
 * @property {string} [lab] address of the run in the lab
 */
/** @typedef {{label:string, load:() => Promise<Run>}} Choice */

/**
 * Returns the plan of a figure. Without a decision for the reader, `playsItself` starts its only choice when
 * it scrolls into view.
 * @param {Omit<import('./figure.js').Plan, 'create'> & {choices:Choice[], playsItself?:boolean}} plan
 * @returns {import('./figure.js').Plan}
 */
export function story({ choices, playsItself = false, ...plan }) {
  return { ...plan, create: (figure) => new Story(figure, choices, playsItself) };
}

/**
 * Finds the moment of each caption. Throws if the run contradicts one.
 * @template State
 * @param {number[]} times at which the state changes, in any order
 * @param {(t:number) => State} stateAt
 * @param {Captions<State>} written
 * @returns {Pick<Run, 'captions'|'moments'>}
 */
export function narrate(times, stateAt, written) {
  const moments = [...new Set(times)].sort((a, b) => a - b);
  /** @type {Run['captions']} */ const captions = [];
  for (const t of moments) {
    const state = stateAt(t);
    const [text, claim] = written[captions.length];
    const [shownText, shownClaim] = written[captions.length - 1] ?? [text, claim];

    if (claim(state)) captions.push({ t, text: text.replace(/\s+/g, ' ') });
    else if (!shownClaim(state)) throw new Error(`At ${t}, the run contradicts the caption “${shownText}”`);
    if (captions.length === written.length) return { captions, moments };
  }
  throw new Error(`The run never shows the caption “${written[captions.length][0]}”`);
}

/** Returns the whole numbers from `first` to `last`. @param {number} first @param {number} last */
export function steps(first, last) {
  return Array.from({ length: last - first + 1 }, (_, i) => first + i);
}

/** The reader has read the opening caption before choosing, so a run starts this close to the next one. */
const START = 0.85;

class Story {
  /** @param {import('./figure.js').Figure} figure @param {Choice[]} choices @param {boolean} playsItself */
  constructor(figure, choices, playsItself) {
    this.figure = figure;
    this.choices = choices;
    this.playsItself = playsItself;
    /** @type {Run|undefined} */ this.run = undefined;
    /** Number of the reader's latest choice. @type {number|null} */ this.chosen = null;
    /** True if the run was paused because it left the screen. */ this.isSuspended = false;

    this.player = new Player(() => this.#onFrame(), figure.says);
    this.buttons = choices.map(({ label }, i) => action(label, () => this.#choose(i)));
    put(this.player.controls, { inert: true });
    figure.controls.append(...this.buttons, this.player.controls);

    // Paper has no buttons, so it shows how the run ends.
    let position = 0;
    addEventListener('beforeprint', () => {
      position = this.player.position;
      if (this.run) this.player.seek(this.player.last);
    });
    addEventListener('afterprint', () => this.run && this.player.seek(position));
  }

  async open() {
    const run = await this.choices[0].load();
    if (this.chosen !== null) return;
    this.#load(run);
    this.player.seek(0);
  }

  /** @param {import('./figure.js').Size} size */
  draw(size) {
    return size.width ? this.run?.draw(this.player.t, size) : undefined;
  }

  lab() {
    return this.run?.lab;
  }

  /** Nothing moves while the reader reads elsewhere. @param {boolean} isVisible */
  onVisible(isVisible) {
    if (!isVisible) {
      this.isSuspended ||= this.player.frame !== 0;
      this.player.pause();
    } else if (this.isSuspended) {
      this.isSuspended = false;
      this.player.resume();
    } else if (this.playsItself && this.chosen === null && !calm()) {
      this.#choose(0, 0);
    }
  }

  /** @param {number} chosen @param {number} [position] */
  #choose(chosen, position = START) {
    this.chosen = chosen;
    this.player.pause();
    this.figure.attempt(async () => {
      const run = await this.choices[chosen].load();
      if (chosen !== this.chosen) return;

      this.buttons.forEach((button, i) => put(button, { 'aria-current': i === chosen && 'true' }));
      put(this.player.controls, { inert: false });
      this.isSuspended = false;
      this.#load(run);
      this.player.play(position);
    });
  }

  /** @param {Run} run */
  #load(run) {
    this.run = run;
    this.player.load(run.captions, run.moments);
  }

  #onFrame() {
    const { figure, player } = this;
    figure.draw();
    figure.showAnswer(this.chosen === (figure.question?.choice ?? 0) && player.position === player.last);
  }
}
