// @ts-check
/**
 * A figure that plays a run. It opens before its decision, and each of the reader's choices continues with a
 * run of its own.
 *
 * Captions are written by hand, and each comes with a claim about the state of the run. A caption appears
 * when its claim first holds, and the claim must keep holding until the next caption replaces it. So no
 * caption has a time that could go out of date, and none can stand beside a frame that contradicts it.
 *
 * The reader can also vary a run: inject faults, or drag the moment of its fault. The choice is then loaded
 * again with these changes, and its computed outcome replaces the captions. All controls for that are here.
 * A run only lists its faults, and marks their targets in its drawing with `data-target`.
 */

import { calm, h, put } from '../shell/dom.js';
import { showMenu } from '../shell/menu.js';
import { tip } from '../shell/notices.js';
import { Player } from '../shell/player.js';
import { action } from './figure.js';
import { MomentSlider } from './moment.js';

/** @template State @typedef {[text:string, claim:(state:State) => unknown][]} Captions */
/**
 * @typedef {object} Run
 * @property {import('../shell/player.js').Caption[]} captions
 * @property {number[]} moments all times at which the state changes, from the opening on
 * @property {(t:number, size:import('./figure.js').Size, offer:Offer) => Element} draw
 * @property {string} [lab] address of the run in the lab
 * @property {string} [inLab] the lab's words for the end of the run
 * @property {(t:number) => Fault[]} [faultsAt] those that the reader can inject while `t` is shown
 * @property {Outcome} [outcome] of a variation
 */
/**
 * @typedef {{label:string, load:(changes?:Changes) => Promise<Run>}} Choice
 * @typedef {{t:number, target:string, label:string, action:any}} Fault `action` is for the run that offered
 *   it
 * @typedef {{faults:Fault[], moment?:number, isChosen:boolean}} Changes `isChosen` is false at the opening
 * @typedef {(target:string, t:number, at:DOMRect) => void} Offer offers the faults of a target at a time
 * @typedef {import('./moment.js').Outcome} Outcome
 * @typedef {{choices:Choice[], moment?:import('./moment.js').Moment, playsItself?:boolean}} Plot
 */

/**
 * Returns the plan of a figure. Without a decision for the reader, `playsItself` starts its only choice when
 * it scrolls into view.
 * @param {Omit<import('./figure.js').Plan, 'create'> & Plot} plan
 * @returns {import('./figure.js').Plan}
 */
export function story(plan) {
  return { ...plan, create: (figure) => new Story(figure, plan) };
}

/**
 * Returns the captions of a variation: the reader's faults, and its outcome.
 * @param {number[]} times at which the state changes, in any order @param {Changes} changes
 * @param {Outcome} outcome @returns {Pick<Run, 'captions'|'moments'|'outcome'>}
 */
export function narrateChanges(times, { faults }, outcome) {
  const moments = [...new Set([...times, ...faults.map(({ t }) => t)])].sort((a, b) => a - b);
  const captions = [
    { t: moments[0], text: 'This is your own run.' },
    ...faults.map(({ t, label }) => ({ t, text: `Your move: ${label[0].toLowerCase()}${label.slice(1)}.` })),
    { t: Number(moments.at(-1)), text: outcome.says },
  ];
  return { captions, moments, outcome };
}

/**
 * Returns the two faults of a message.
 * @param {number} t @param {string} target @param {string} name
 * @param {(kind:'lose'|'delay') => any} actionOf @returns {Fault[]}
 */
export function messageFaults(t, target, name, actionOf) {
  return [
    { t, target, label: `Lose ${name}`, action: actionOf('lose') },
    { t, target, label: `Delay ${name}`, action: actionOf('delay') },
  ];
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

/** Playing time of a variation, in milliseconds. */
const VARIATION_MS = 6000;

class Story {
  /** @param {import('./figure.js').Figure} figure @param {Plot} plot */
  constructor(figure, { choices, moment, playsItself = false }) {
    this.figure = figure;
    this.choices = choices;
    this.playsItself = playsItself;
    /** @type {Run|undefined} */ this.run = undefined;
    /** Number of the reader's latest choice. @type {number|null} */ this.chosen = null;
    /** The reader's changes to that choice. @type {Changes|undefined} */ this.changes = undefined;
    /** Number of the latest request for a run. Earlier ones are not shown. */ this.asked = 0;
    /** True if the run was paused because it left the screen. */ this.isSuspended = false;

    this.player = new Player(() => this.#onFrame(), figure.says);
    this.buttons = choices.map(({ label }, i) => action(label, () => this.#choose(i)));
    this.slider = moment && new MomentSlider(figure.moment, moment, (at) => this.#moveTo(at));
    this.interrupt = h('button', {
      type: 'button',
      class: 'figure-interrupt',
      'aria-haspopup': 'menu',
      hidden: true,
      text: 'Interrupt',
      onclick: () => this.#offerAll(),
    });
    put(this.player.controls, { inert: true });
    figure.controls.append(...this.buttons, this.player.controls, this.interrupt);
    put(figure.drawing, {
      onclick: (/** @type {MouseEvent} */ e) => this.#offer(targetOf(e), this.player.t, pointOf(e)),
      onpointerover: (/** @type {PointerEvent} */ e) => this.#hint(e),
      onpointerleave: () => tip(null),
    });

    // Paper has no buttons, so it shows how the run ends.
    let position = 0;
    addEventListener('beforeprint', () => {
      position = this.player.position;
      if (this.run) this.player.seek(this.player.last);
    });
    addEventListener('afterprint', () => this.run && this.player.seek(position));
  }

  async open() {
    if (!this.asked && (await this.#load())) this.player.seek(0);
  }

  /** @param {import('./figure.js').Size} size */
  draw(size) {
    return size.width ? this.run?.draw(this.player.t, size, (...what) => this.#offer(...what)) : undefined;
  }

  lab() {
    return this.run?.lab;
  }

  outcome() {
    return this.run?.inLab;
  }

  /** Nothing moves while the reader reads elsewhere. @param {boolean} isVisible */
  onVisible(isVisible) {
    if (!isVisible) {
      this.isSuspended ||= this.player.frame !== 0;
      this.player.pause();
    } else if (this.isSuspended) {
      this.isSuspended = false;
      this.player.resume();
    } else if (this.playsItself && this.chosen === null && !this.changes && !calm()) {
      this.#choose(0, 0);
    }
  }

  /** Plays a choice as it is told. Without one, resets the figure. @param {number|null} chosen */
  #choose(chosen, position = START) {
    this.chosen = chosen;
    this.changes = undefined;
    this.playsItself = false;
    this.slider?.reset(chosen);
    this.figure.attempt(async () => {
      if (!(await this.#load())) return;
      if (chosen === null) this.player.seek(0);
      else this.player.play(position);
    });
  }

  /** Shows at once how the run ends if its fault comes at another moment. @param {number} moment */
  async #moveTo(moment) {
    this.changes = { faults: [], moment, isChosen: true };
    /** @type {Run|undefined} */ let run;
    await this.figure.attempt(async () => {
      run = await this.#load();
      if (run) this.player.seek(this.player.last);
    });
    return run?.outcome;
  }

  /** Plays the run from a fault on. It replaces all later faults. @param {Fault} fault */
  #inject(fault) {
    const { changes = { faults: [], isChosen: this.chosen !== null } } = this;
    const faults = [...changes.faults.filter(({ t }) => t <= fault.t), fault];
    this.changes = { ...changes, faults };
    this.figure.attempt(async () => {
      if (await this.#load()) this.player.play(faults.length);
    });
  }

  /** Loads the current choice with its changes. Returns nothing if the reader has gone on meanwhile. */
  async #load() {
    const { chosen, changes, player } = this;
    const asked = ++this.asked;
    player.pause();
    const run = await this.choices[chosen ?? 0].load(changes);
    if (asked !== this.asked) return undefined;

    this.run = run;
    this.isSuspended = false;
    this.buttons.forEach((button, i) => put(button, { 'aria-current': i === chosen && !changes && 'true' }));
    put(player.controls, { inert: chosen === null && !changes });
    put(this.interrupt, { hidden: !run.faultsAt });
    player.speedMax = changes ? (Number(run.moments.at(-1)) - run.moments[0]) / VARIATION_MS || 1 : Infinity;
    player.load(run.captions, run.moments);
    return run;
  }

  /** @param {string|undefined} target @param {number} t */
  #faultsOf(target, t) {
    return (target && this.run?.faultsAt?.(t).filter((fault) => fault.target === target)) || [];
  }

  /**
   * Injects the only fault of a target, or offers its faults.
   * @type {(target:string|undefined, t:number, at:DOMRect) => void}
   */
  #offer(target, t, at) {
    const faults = this.#faultsOf(target, t);
    tip(null);
    if (faults.length === 1) this.#inject(faults[0]);
    else if (faults.length) this.#menu(faults, at);
  }

  /** The same as a click in the drawing, for the keyboard and for targets that are small. */
  #offerAll() {
    const faults = this.run?.faultsAt?.(this.player.t) ?? [];
    const distinct = faults.filter((one, i) => i === faults.findIndex(({ label }) => label === one.label));
    const reset = { label: 'Reset the figure', action: () => this.#choose(null) };
    this.#menu(distinct, this.interrupt.getBoundingClientRect(), reset);
  }

  /** @param {Fault[]} faults @param {DOMRect} at @param {import('../shell/menu.js').MenuItem[]} more */
  #menu(faults, at, ...more) {
    this.player.pause();
    const items = faults.map((fault) => ({ label: fault.label, action: () => this.#inject(fault) }));
    showMenu('Interrupt the run', at, [...items, ...more]);
  }

  /** Says what a click would do. @param {PointerEvent} e */
  #hint(e) {
    const labels = this.#faultsOf(targetOf(e), this.player.t).map(({ label }) => label);
    this.figure.drawing.style.cursor = labels.length ? 'pointer' : '';
    tip(e.pointerType === 'mouse' ? labels.join('\n') : null, pointOf(e));
  }

  #onFrame() {
    const { figure, player } = this;
    figure.draw();
    figure.showAnswer(player.position === player.last, !!this.changes);
  }
}

/** @param {MouseEvent} e */
function targetOf(e) {
  return /** @type {Element} */ (e.target).closest('[data-target]')?.getAttribute('data-target') ?? undefined;
}

/** @param {MouseEvent} e */
function pointOf({ x, y }) {
  return new DOMRect(x, y - 12, 1, 24);
}
