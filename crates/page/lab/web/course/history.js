// @ts-check
/** A small history in the course: operations as bars, and the checker's verdict on them. */

import { toAddress, toLines } from '../data/histories.js';
import { request } from '../data/request.js';
import { Bars } from '../drawings/bars.js';
import { h, put } from '../shell/dom.js';

/** @typedef {import('../data/histories.js').Held} Held @typedef {import('./run.js').Callbacks} Callbacks */
/**
 * @typedef {object} Plan
 * @property {Held} held
 * @property {string} model the model that the verdict is about
 * @property {'yes'|'no'} goal verdict that the reader's change has to bring about
 * @property {import('../drawings/bars.js').Words} [words] text of the bars
 * @property {{yes?:string, no?:string}} [says] the verdicts in the words of the example
 * @property {{label:string, change:(held:Held) => void}} [verb] a button that changes the history; without
 *   one, the bars can be dragged
 */

/** Least length of an operation. */
const LEAST_NS = 2e8;
/** Share of the picture's height that the verdict and the button leave. */
const BARS_SHARE = 0.76;

export class History {
  /** @param {HTMLElement} box @param {Plan} plan @param {Callbacks} callbacks */
  constructor(box, plan, callbacks) {
    this.plan = plan;
    this.callbacks = callbacks;
    this.held = structuredClone(plan.held);
    this.allowed = false;
    this.judging = 0;
    /** @type {any} */ this.finding = null;
    const bars = h('div', { class: 'bar-box' });
    this.verdict = h('p', { class: 'course-verdict', role: 'status' });
    this.verb = h('button', { type: 'button', class: 'verb', disabled: true, onclick: () => this.#change() });
    put(this.verb, { text: plan.verb?.label, hidden: !plan.verb });
    this.isChanged = false;
    this.box = h('div', { class: 'history' }, this.verdict, bars, this.verb);
    box.replaceChildren(this.box);
    const doesBars = {
      move: (/** @type {number} */ id, /** @type {number} */ start, /** @type {number|null} */ end) =>
        this.#move(id, start, end),
      done: () => this.draw(),
      select: () => {},
      tip: callbacks.tip,
    };
    this.bars = new Bars(bars, doesBars, plan.words ?? plainly);
    new ResizeObserver(() => this.draw()).observe(this.box);
  }

  async open() {
    this.draw();
    await this.#judge();
  }

  allow() {
    this.allowed = true;
    put(this.verb, { disabled: false });
    this.draw();
  }

  async show() {
    if (this.plan.verb) await this.#change();
    else this.callbacks.done(this.finding, 0);
  }

  stop() {}

  /** Makes the change of the button, or takes it back. */
  async #change() {
    const { verb, held } = this.plan;
    this.held = structuredClone(held);
    this.isChanged = !this.isChanged;
    if (this.isChanged) verb?.change(this.held);
    put(this.verb, { text: this.isChanged ? 'Undo' : verb?.label });
    this.finding = null;
    this.draw();
    await this.#judge();
  }

  /** @param {number} id @param {number} start @param {number|null} end */
  #move(id, start, end) {
    const o = this.held.operations.find((one) => one.id === id);
    if (!o || end === null || start < 0 || end - start < LEAST_NS) return;
    o.start = start;
    o.end = end;
    this.isChanged = true;
    this.draw();
    this.#judge();
  }

  async #judge() {
    const asked = ++this.judging;
    try {
      const view = await request('/api/history', { body: toLines(this.held) });
      if (asked !== this.judging) return;
      const { model, goal } = this.plan;
      this.finding = view.judgement.models.find((/** @type {any} */ one) => one.model === model);
      this.draw();
      if (this.isChanged && this.finding?.verdict === goal) this.callbacks.done(this.finding, 0);
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
    }
  }

  draw() {
    // Before the prediction, the checker says nothing.
    const finding = this.allowed ? this.finding : null,
      { model, verb } = this.plan,
      holds = finding?.verdict === 'yes',
      isOpen = finding?.verdict === 'unknown';
    this.bars.fit(this.held, this.box.clientWidth, this.box.clientHeight * BARS_SHARE);
    this.bars.draw(
      this.held,
      {
        order: holds ? (finding.order ?? null) : null,
        timed: model === 'linearizable',
        own: finding?.operations ?? [],
        links: finding?.because ?? [],
      },
      this.allowed && !verb,
    );
    put(this.verdict, {
      class: `course-verdict ${isOpen ? '' : holds ? 'good' : 'bad'}`,
      text: isOpen
        ? `The checker could not decide this: ${finding.words}.`
        : finding
          ? (this.plan.says?.[holds ? 'yes' : 'no'] ?? says(model, holds))
          : '',
      'data-verdict': finding?.verdict ?? null,
    });
  }

  /** The address of this history in the checker. */
  lab() {
    return `#verdicts&d=${toAddress(this.held)}`;
  }
}

/**
 * Request and answer of an operation, for readers who do not know the names.
 * @param {import('../data/histories.js').Operation} o @returns {[string, string]}
 */
function plainly({ op, key, value, answer }) {
  if (op === 'put') return ['writes', `${key} = ${value}`];
  return ['reads', answer === null || answer === undefined ? 'no value' : `${key} = ${answer}`];
}

/** @param {string} model @param {boolean} holds */
function says(model, holds) {
  if (model !== 'linearizable')
    return holds ? `✓ The ${model} model allows this.` : `✗ The ${model} model does not allow this.`;
  return holds
    ? '✓ This is linearizable. The numbers are an order that one copy could have had.'
    : '✗ This is not linearizable.';
}
