// @ts-check
/** The frame of every figure: its caption, drawing, narration, prediction, controls and link to the lab. */

import { h, put, update } from '../shell/dom.js';
import { toast } from '../shell/notices.js';

/**
 * @typedef {object} Plan
 * @property {number} [height] of the drawing in pixels. Without it, the drawing is as high as its content
 * @property {number} [narrowHeight] on a phone, if it differs
 * @property {Question} [question]
 * @property {(figure:Figure) => Picture} create
 */
/**
 * An optional prediction, which is judged at the end of any run. So the reply to each answer must be true
 * whichever choice the reader has seen. After a variation, it comes with a reservation.
 * @typedef {{ask:string, replies:Record<string, string>, right:string}} Question
 */
/**
 * @typedef {object} Picture
 * @property {() => Promise<void>} open loads and shows the moment before the decision
 * @property {(size:Size) => Element|undefined} draw
 * @property {(isVisible:boolean) => void} [onVisible]
 * @property {() => string|undefined} [lab] address of the same run in the lab
 * @property {() => string|undefined} [outcome] the end of that run in the lab's words, which a test compares
 */
/** @typedef {{width:number, height:number, isNarrow:boolean}} Size */

/** Maximum width of a drawing that gets the layout for phones. `figures.css` has the same number. */
const NARROW_MAX = 520;
/** Share of a drawing that must be on the screen for it to play. */
const VISIBLE_MIN = 0.6;

export class Figure {
  /** @param {string} name @param {Plan} plan @param {(Node|string)[]} caption */
  constructor(name, plan, caption) {
    this.question = plan.question;
    /** @type {string|null} */ this.guess = null;
    this.isAnswerShown = false;
    this.isVaried = false;
    /** @type {Size} */ this.size = { width: 0, height: 0, isNarrow: false };

    this.drawing = h('div', { class: 'figure-drawing' });
    this.says = h('p', { class: 'figure-says', role: 'status' });
    /** Holds the main control of a figure whose lesson is “at any moment”. */ this.moment = h('div');
    this.prediction = h('div', { class: 'prediction', role: 'group', 'aria-label': 'Optional prediction' });
    this.controls = h('div', { class: 'figure-controls' });
    this.lab = h('a', { class: 'figure-lab', hidden: true, text: 'Open in the lab' });
    this.box = h(
      'figure',
      { class: 'figure', 'data-figure': name, tabindex: -1 },
      h('figcaption', {}, ...caption),
      this.drawing,
      this.moment,
      !!plan.height && this.says,
      plan.question && this.prediction,
      h('div', { class: 'figure-foot' }, this.controls, this.lab),
    );
    // The height is known before the run, so that the text below never moves.
    if (plan.height) {
      this.box.style.setProperty('--height', `${plan.height}px`);
      this.box.style.setProperty('--narrow-height', `${plan.narrowHeight ?? plan.height}px`);
    }

    /** @type {Picture} */ this.picture = plan.create(this);
    this.#drawPrediction();
    this.draw();
    new ResizeObserver(() => this.#measure()).observe(this.drawing);
    new IntersectionObserver(
      (entries) => this.picture.onVisible?.(entries[entries.length - 1].intersectionRatio >= VISIBLE_MIN),
      { threshold: VISIBLE_MIN },
    ).observe(this.drawing);
  }

  async open() {
    await this.attempt(() => this.picture.open());
    put(this.box, { 'data-opened': true });
  }

  /**
   * Runs a task that needs the simulator, and marks the figure as busy meanwhile. A failure is shown to the
   * reader and reported as an error of the page, which fails the browser tests.
   * @param {() => Promise<void>} task
   */
  async attempt(task) {
    put(this.box, { 'aria-busy': 'true' });
    try {
      await task();
    } catch (error) {
      toast(/** @type {Error} */ (error).message);
      reportError(error);
    }
    put(this.box, { 'aria-busy': null });
  }

  draw() {
    const drawn = this.picture.draw(this.size);
    const href = this.picture.lab?.();
    if (drawn) update(this.drawing, drawn);
    put(this.lab, { href, hidden: !href, 'data-outcome': this.picture.outcome?.() });
  }

  /**
   * Judges the prediction while the drawing shows the end of a run.
   * @param {boolean} isShown @param {boolean} isVaried true if the reader has changed the run
   */
  showAnswer(isShown, isVaried) {
    if (isShown === this.isAnswerShown && isVaried === this.isVaried) return;
    this.isVaried = isVaried;
    this.isAnswerShown = isShown;
    this.#drawPrediction();
  }

  #measure() {
    const { clientWidth: width, clientHeight: height } = this.drawing;
    if (!width) return;
    this.size = { width, height, isNarrow: width <= NARROW_MAX };
    this.draw();
  }

  #drawPrediction() {
    const { question, guess } = this;
    if (!question) return;

    const isMarked = this.isAnswerShown && guess !== null;
    const answers = Object.keys(question.replies).map((text) => {
      const mark = text === question.right ? 'right' : text === guess && 'wrong';
      const onclick = () => {
        this.guess = text;
        this.#drawPrediction();
      };
      const looks = { 'aria-pressed': String(text === guess), 'data-mark': isMarked && mark };
      return h('button', { type: 'button', ...looks, text, onclick });
    });
    // All texts lie on top of each other, so that a reply does not move the essay.
    const replies = Object.entries(question.replies).map(([answer, reply]) => {
      const verdict = h('b', {}, answer === question.right ? 'Right: ' : `Not “${answer}”: `);
      const reservation = h('i', { 'data-hidden': !this.isVaried, text: ' Your own run may differ.' });
      return h('span', { 'data-shown': isMarked && answer === guess }, verdict, reply, reservation);
    });
    const ask = h('span', { 'data-shown': !isMarked }, h('b', {}, 'Predict: '), question.ask);
    update(this.prediction, h('p', { role: 'status' }, ask, ...replies), h('div', {}, ...answers));
  }
}

/**
 * Returns a button that makes something happen in a figure.
 * @param {string} text @param {() => void} onclick @returns {HTMLButtonElement}
 */
export function action(text, onclick) {
  return h('button', { type: 'button', class: 'action', text, onclick });
}
