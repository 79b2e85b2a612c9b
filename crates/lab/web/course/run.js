// @ts-check
/**
 * A simulated run in the course: the ring, the logs below it, and a moment.
 * A click adds a line to the script.
 */

import { lasting, nanoseconds, simAddress, withLine } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { clock, epochNumber, epochWord, scriptTime, summary } from '../data/words.js';
import { Ring } from '../drawings/ring.js';
import { calm, h, put } from '../shell/dom.js';
import { Logs } from './logs.js';

/** @typedef {import('../data/view.js').View} View @typedef {import('../data/view.js').NodeView} NodeView */
/**
 * Callbacks of a picture: `done` after an action at `t` of a run, `finish` where there is no run.
 * @typedef {{done:(trace:Trace, t:number) => void, finish:(score?:number) => void, say:(text:string) => void,
 *   complain:(text:string) => void, tip:(text:string|null, at?:DOMRect) => void}} Does
 * @typedef {{label:string, line?:string, script?:string}} Verb adds actions to the script, separated by
 *   semicolons, or replaces the script
 * @typedef {object} Plan
 * @property {string} script
 * @property {number} from start of the first play, in seconds of the run
 * @property {number} at end of the first play
 * @property {boolean} [anyTime] takes actions before `at` too. Otherwise the run skips to `at` first, because
 *   an earlier action could have another result than the words describe
 * @property {number} [speed] seconds of the run in one second here
 * @property {(n:NodeView) => string} [inside] text in the nodes, which are large then
 * @property {boolean} [logs] shows all logs, aligned by index
 * @property {boolean} [bare] without the time control
 * @property {(id:string, v:View) => Verb|string|null} [click] effect of a click on a node, or why
 *   there is none
 * @property {(v:View) => Verb[]} [verbs] buttons for other actions
 * @property {number} [turn] what a run gets after an action without the expected effect, in seconds
 * @property {(trace:Trace, t:number) => number|null} [until] moment at which the effect of an action at `t`
 *   can be seen; null if the action did not do what the reader was asked to do
 * @property {(v:View, trace:Trace) => string} [says] a sentence about the moment
 * @property {number} [then] end of the part that plays after the prediction, in seconds
 */

const TURN = 1.2;
/** Minimum length of a run after an action. */
const AFTER_NS = 5e9;
const SPEED = 0.3;
/** Simulations that end within this time show no notice. */
const QUIET_MS = 500;

export class Run {
  /** @param {HTMLElement} box @param {Plan} plan @param {Does} does */
  constructor(box, plan, does) {
    this.plan = plan;
    this.does = does;
    /** @type {Trace|null} */ this.trace = null;
    this.t = plan.from * 1e9;
    this.allowed = false;
    /** True while the notice of a long simulation is shown. */ this.isSlow = false;
    this.frame = 0;
    /** End of the current play. A pause keeps it. @type {{t:number, then?:() => void}|null} */
    this.goal = null;
    this.asked = 0;
    this.shownVerbs = '';
    this.says = h('p', { class: 'run-says', role: 'status' });
    const ring = h('div', { class: 'ring-box run-ring' });
    this.logs = plan.logs ? new Logs() : null;
    this.client = h('p', { class: 'run-client', hidden: !plan.logs });
    this.verbs = h('div', { class: 'verb-list run-verbs', hidden: !plan.verbs });
    this.toggle = h('button', { type: 'button', class: 'soft run-play', onclick: () => this.#toggle() });
    this.slider = h('input', {
      type: 'range',
      min: 0,
      max: 1,
      step: 1,
      'aria-label': 'Time in the run',
      oninput: () => this.#drag(),
    });
    this.clock = h('output', { class: 'now' });
    this.again = h('button', { type: 'button', class: 'soft', hidden: true, onclick: () => this.#restart() });
    this.again.textContent = 'Start again';
    const controls = [this.toggle, this.slider, this.clock, this.again];
    const time = h('div', { class: 'run-time', hidden: !!plan.bare }, ...controls);
    this.box = h('div', { class: 'run' }, this.says, ring, this.verbs, this.logs?.box, this.client, time);
    box.replaceChildren(this.box);
    // The logs stand below, so the nodes need not show them.
    const inside = plan.inside ?? (plan.logs ? (/** @type {NodeView} */ n) => this.#term(n) : undefined);
    this.ring = new Ring(ring, this.#gestures(), { inside });
    this.#drawToggle();
  }

  /** @param {NodeView} n */
  #term(n) {
    return `${epochWord(this.trace?.header.protocol ?? '')} ${epochNumber(n.epoch)}`;
  }

  #gestures() {
    const nothing = () => {},
      click = (/** @type {string} */ id) => this.click(id);
    return {
      node: click,
      nodeMenu: click,
      select: nothing,
      link: nothing,
      linkMenu: nothing,
      messageMenu: nothing,
      delay: nothing,
      tip: this.does.tip,
      nodeVerb: (/** @type {string} */ id) => {
        const verb =
          this.allowed && this.trace ? this.plan.click?.(id, view(this.trace, this.#actionTime())) : null;
        return verb && typeof verb === 'object' ? verb.label : id;
      },
      linkVerb: () => '',
    };
  }

  /** Plays the first part, and stops at the interesting moment. */
  async open() {
    if (!(await this.#load(this.plan.script))) return;
    if (calm()) this.seek(this.plan.at * 1e9);
    else this.play(this.plan.at * 1e9);
  }

  #restart() {
    this.again.hidden = true;
    this.t = this.plan.from * 1e9;
    this.open();
  }

  /** @param {string} script @returns {Promise<boolean>} */
  async #load(script) {
    const asked = ++this.asked,
      slow = setTimeout(() => this.#notice(true), QUIET_MS);
    try {
      const trace = await Trace.run(script);
      await trace.ensure(0, trace.until);
      if (asked !== this.asked) return false;
      this.#notice(false);
      this.trace = trace;
      // The effect of an earlier action may not be part of this run.
      this.goal = null;
      put(this.slider, { max: trace.until });
      this.draw();
      return true;
    } catch (error) {
      this.#notice(false);
      this.draw();
      this.does.complain(/** @type {Error} */ (error).message);
      return false;
    } finally {
      clearTimeout(slow);
    }
  }

  /** Shows or removes the notice of a long simulation. @param {boolean} isSlow */
  #notice(isSlow) {
    this.isSlow = isSlow;
    put(this.says, { text: isSlow ? 'Simulating…' : '' });
  }

  /** Lets clicks act from now on. */
  allow() {
    this.allowed = true;
    this.box.classList.add('allowed');
    this.draw();
    const { then } = this.plan;
    if (then === undefined) return;
    if (calm()) this.seek(then * 1e9);
    else this.play(then * 1e9);
  }

  /** Moment at which an action of the reader takes place. */
  #actionTime() {
    return this.plan.anyTime ? this.t : Math.max(this.t, this.plan.at * 1e9);
  }

  /** @param {string} id */
  click(id) {
    if (!this.allowed || !this.trace || !this.plan.click) return;
    this.does.tip(null);
    const verb = this.plan.click(id, view(this.trace, this.#actionTime()));
    if (typeof verb === 'string') this.does.say(verb);
    else if (verb?.line) this.act(verb.line);
  }

  /** Runs the script again with more actions at this moment, and plays on. @param {string} actions */
  async act(actions) {
    if (!this.trace) return;
    const time = scriptTime(this.#actionTime()),
      now = nanoseconds(time),
      add = (/** @type {string} */ script, /** @type {string} */ line) =>
        withLine(script, `at ${time} ${line}`),
      script = actions.split('; ').reduce(add, this.trace.header.script);
    if (!(await this.#load(lasting(script, now + AFTER_NS)))) return;
    this.again.hidden = false;
    this.seek(now);
    this.#follow(now);
  }

  /** Runs another script up to the same moment. @param {string} script */
  async replace(script) {
    const now = this.t;
    if (!(await this.#load(script))) return;
    this.seek(this.plan.from * 1e9);
    this.#follow(now);
  }

  /** Plays until the effect of an action can be seen. @param {number} now */
  #follow(now) {
    const trace = /** @type {Trace} */ (this.trace),
      turn = now + (this.plan.turn ?? TURN) * 1e9,
      end = this.plan.until ? this.plan.until(trace, now) : turn;
    const done = () => {
      if (end !== null) this.does.done(trace, now);
    };
    if (calm()) {
      this.seek(end ?? turn);
      done();
    } else this.play(end ?? turn, done);
  }

  /** @param {number} until @param {() => void} [then] */
  play(until, then) {
    this.stop();
    this.goal = { t: until, then };
    let last = performance.now();
    const speed = (this.plan.speed ?? SPEED) * 1e6;
    const frame = (/** @type {number} */ now) => {
      const next = this.t + Math.min(100, Math.max(0, now - last)) * speed;
      last = now;
      this.seek(Math.min(until, next));
      if (this.t < until && this.t < (this.trace?.until ?? 0)) this.frame = requestAnimationFrame(frame);
      else this.#arrive();
    };
    this.frame = requestAnimationFrame(frame);
    this.#drawToggle();
  }

  /** Ends the current play at its goal. */
  #arrive() {
    const then = this.goal?.then;
    this.goal = null;
    this.stop();
    then?.();
  }

  stop() {
    cancelAnimationFrame(this.frame);
    this.frame = 0;
    this.#drawToggle();
  }

  #toggle() {
    if (this.frame) this.stop();
    else if (this.goal) this.play(this.goal.t, this.goal.then);
    else if (this.trace) {
      if (this.t >= this.trace.until) this.seek(0);
      this.play(this.trace.until);
    }
  }

  #drag() {
    this.stop();
    this.seek(Number(this.slider.value));
    if (this.goal && this.t >= Math.min(this.goal.t, this.trace?.until ?? Infinity)) this.#arrive();
  }

  #drawToggle() {
    put(this.toggle, { text: this.frame ? 'Pause' : 'Play' });
  }

  /** @param {number} t */
  seek(t) {
    this.t = Math.max(0, Math.min(this.trace?.until ?? t, t));
    this.draw();
  }

  draw() {
    if (!this.trace) return;
    const v = view(this.trace, this.t),
      { protocol } = this.trace.header;
    this.ring.draw(v, protocol);
    this.logs?.draw(v, protocol);
    if (!this.isSlow)
      put(this.says, { text: this.plan.says ? this.plan.says(v, this.trace) : summary(v, protocol) });
    if (this.logs) put(this.client, { text: answer(this.trace, this.t) });
    if (Number(this.slider.value) !== this.t) this.slider.value = String(this.t);
    put(this.slider, { 'aria-valuetext': clock(this.t, 1) });
    put(this.clock, { text: clock(this.t, 2) });
    this.#drawVerbs(v);
    this.box.dataset.t = String(Math.round(this.t));
  }

  /** @param {View} v */
  #drawVerbs(v) {
    const verbs = this.allowed ? (this.plan.verbs?.(v) ?? []) : [],
      key = JSON.stringify(verbs);
    if (key === this.shownVerbs) return;
    this.shownVerbs = key;
    const old = [...this.verbs.children];
    this.verbs.replaceChildren(
      ...verbs.map((verb) => {
        const same = old.find((el) => el.textContent === verb.label),
          onclick = () => (verb.script ? this.replace(verb.script) : this.act(verb.line ?? ''));
        return (
          same ?? h('button', { type: 'button', class: 'verb', 'data-line': verb.line, onclick }, verb.label)
        );
      }),
    );
  }

  /** The address of exactly this run, at this moment. */
  lab() {
    const header = this.trace?.header;
    return simAddress({ script: header?.script ?? this.plan.script, hash: header?.hash, t: this.t });
  }
}

/** The last request of a client, and its answer. @param {Trace} trace @param {number} t */
function answer(trace, t) {
  const told = trace.between(0, t).flatMap((chunk) => chunk.ops.filter((e) => e.t <= t)),
    asked = told.findLast((e) => e.phase === 'invoke');
  if (!asked) return '';
  const end = told.findLast((e) => e.o === asked.o && e.c === asked.c && e !== asked),
    isRead = asked.f === 'get',
    what = isRead ? `read ${asked.key}` : `write ${asked.key} = ${asked.value}`;
  if (end?.phase !== 'ok')
    return `A client asks to ${what}: ${end?.phase === 'fail' ? 'refused' : 'no answer'}.`;
  return `A client asks to ${what}: ${isRead ? `${asked.key} = ${end.value ?? 'no value'}` : 'done'}.`;
}
