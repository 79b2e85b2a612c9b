// @ts-check
/** The definition of linearizability: the reader marks one instant in each operation. */

import { SECOND, example } from '../data/histories.js';
import { put, s } from '../shell/dom.js';
import { action } from './figure.js';
import { check, historyAddress } from './histories.js';
import { beside, label, line, pill } from './signs.js';
import { scaleOf, timeline } from './timeline.js';

/** @typedef {import('../data/histories.js').Operation} Operation */

/** @type {import('./timeline.js').Timeline} */
const AXIS = { lanes: { Ann: 30, Ben: 84, Phone: 138, Balance: 190 }, from: 0, to: 10 * SECOND };
/** Distance by which a key moves a mark, and that a mark keeps from the ends of its bar. */
const STEP = 0.2 * SECOND;

/** The histories differ only in when Ann's phone asks. */
const HISTORIES = [
  { label: 'The phone asks early', phone: '3.6 7' },
  { label: 'The phone asks late', phone: '6.4 9.8' },
];

/** @type {import('./figure.js').Plan} */
export const MARKS = { height: 208, create: (figure) => new Marks(figure) };

class Marks {
  /** @param {import('./figure.js').Figure} figure */
  constructor(figure) {
    this.figure = figure;
    this.held = example('');
    /** Instant of each operation. The first operation is the deposit. @type {number[]} */ this.marks = [];
    /** The checker's verdict. */ this.isLinearizable = true;
    this.hasMoved = false;
    this.buttons = HISTORIES.map((one, i) => action(one.label, () => figure.attempt(() => this.open(i))));
    figure.controls.append(...this.buttons);
  }

  async open(chosen = 0) {
    const held = example(`
      Ann 0.2 5.4 put balance $100
      Ben 1.6 8.6 get balance $100
      Phone ${HISTORIES[chosen].phone} get balance -`);
    this.isLinearizable = (await check(held, 'linearizable')).verdict === 'yes';
    this.held = held;
    this.marks = held.operations.map((o) => o.start + 0.2 * (Number(o.end) - o.start));
    this.hasMoved = false;
    this.buttons.forEach((button, i) => put(button, { 'aria-current': i === chosen && 'true' }));
    this.#show();
  }

  lab() {
    return historyAddress(this.held);
  }

  outcome() {
    return `linearizable: ${this.isLinearizable ? 'yes' : 'no'}`;
  }

  /** @param {import('./figure.js').Size} size */
  draw({ width, height }) {
    const { operations } = this.held;
    if (!width || !this.marks.length) return undefined;

    const [deposit] = this.marks;
    const bars = [
      ...operations.map((o) => ({
        lane: o.client,
        from: o.start,
        to: Number(o.end),
        text: '',
        note: o.op === 'put' ? 'writes $100' : `reads ${o.answer ?? '$0'}`,
        tone: o.op === 'put' ? 'leader' : 'muted',
      })),
      { lane: 'Balance', from: AXIS.from, to: deposit, text: '$0', tone: 'muted' },
      { lane: 'Balance', from: deposit, to: AXIS.to, text: '$100', tone: 'leader' },
    ];
    return s(
      'svg',
      { class: 'canvas', viewBox: `0 0 ${width} ${height}`, role: 'group', 'aria-label': 'Three operations' },
      timeline({ ...AXIS, bars }, Infinity, width),
      ...operations.map((o) => this.#handle(o, scaleOf(AXIS, width))),
    );
  }

  /** True if an operation's answer is what one copy held at its mark. @param {Operation} o */
  #fits(o) {
    return o.op === 'put' || this.marks[o.id] > this.marks[0] === (o.answer !== null);
  }

  /** @param {Operation} o @param {(t:number) => number} x */
  #handle(o, x) {
    const t = this.marks[o.id];
    const at = { x: x(t), y: AXIS.lanes[o.client] };
    const tone = o.op === 'put' ? 'leader' : this.#fits(o) ? 'committed' : 'violation';

    const onpointerdown = () => this.#drag(o, x);
    const onkeydown = (/** @type {KeyboardEvent} */ e) => {
      const by = { ArrowLeft: -STEP, ArrowRight: STEP }[e.key];
      if (!by) return;
      e.preventDefault();
      this.#move(o, t + by);
    };
    const slider = {
      role: 'slider',
      tabindex: 0,
      'aria-label': `Instant of the operation of ${o.client}`,
      'aria-valuemin': o.start / SECOND,
      'aria-valuemax': Number(o.end) / SECOND,
      'aria-valuenow': (t / SECOND).toFixed(1),
    };
    return s(
      'g',
      {},
      line(at, { x: at.x, y: AXIS.lanes.Balance - 13 }, tone, 'dashed'),
      s(
        'g',
        { class: 'handle', ...slider, onpointerdown, onkeydown },
        s('circle', { class: 'target', cx: at.x, cy: at.y, r: 24 }),
        label(beside(at, -19, 0), '‹', 'strong on-span', tone),
        label(beside(at, 19, 0), '›', 'strong on-span', tone),
        pill(at, o.op === 'put' ? '●' : this.#fits(o) ? '✓' : '✗', tone, 'solid'),
      ),
    );
  }

  /**
   * Lets a mark follow the pointer until it is released.
   * @param {Operation} o
   * @param {(t:number) => number} x
   */
  #drag(o, x) {
    const dragging = new AbortController();
    const options = { signal: dragging.signal };
    const follow = (/** @type {PointerEvent} */ e) => {
      const pixels = e.clientX - this.figure.drawing.getBoundingClientRect().left;
      this.#move(o, (AXIS.to * (pixels - x(0))) / (x(AXIS.to) - x(0)));
    };
    addEventListener('pointermove', follow, options);
    for (const end of ['pointerup', 'pointercancel']) addEventListener(end, () => dragging.abort(), options);
  }

  /** @param {Operation} o @param {number} t */
  #move(o, t) {
    this.marks[o.id] = Math.max(o.start + STEP, Math.min(Number(o.end) - STEP, t));
    this.hasMoved = true;
    this.#show();
  }

  #show() {
    put(this.figure.says, { text: this.#caption() });
    this.figure.draw();
  }

  #caption() {
    const wrong = this.held.operations.find((o) => !this.#fits(o));
    if (!wrong) return 'One copy could have given all these answers, so the history is linearizable.';
    if (this.hasMoved && !this.isLinearizable)
      return 'The checker finds no placement either: the deposit was over before the phone asked.';
    if (wrong.answer) return 'Ben read $100, but at his mark the balance is still $0.';
    return 'The phone read $0, but at its mark the balance is already $100.';
  }
}
