// @ts-check
/** The reader as the network: three processes run Paxos, and the reader chooses each step in a graph. */

import { configurationAfter } from '../data/flp.js';
import { h, put, update } from '../shell/dom.js';
import { toast } from '../shell/notices.js';
import { PATH_MAX, graph, legend, possible } from './graph.js';

/** @typedef {import('../data/flp.js').View} View */

export class Game {
  /**
   * @param {HTMLElement} box
   * @param {number} goal messages to deliver while both decisions stay possible. Timeouts do not count,
   *   because a node that only retries would reach any number
   * @param {import('./challenges.js').Report} report
   */
  constructor(box, goal, report) {
    this.goal = goal;
    this.report = report;
    /** @type {string[]} */ this.steps = [];
    /** The last configurations, by their schedules. @type {Map<string, View>} */ this.path = new Map();
    this.asked = 0;

    const button = (/** @type {string} */ text, /** @type {() => void} */ onclick) =>
      h('button', { type: 'button', class: 'verb', text, onclick });
    this.score = h('p', { class: 'run-says score', role: 'status' });
    this.members = h('div', { class: 'flp-members' });
    this.graph = h('div', { class: 'run-body flp-graph' });
    this.back = button('Take back', () => this.open(this.steps.slice(0, -1)));
    const controls = h(
      'div',
      { class: 'run-controls' },
      this.back,
      button('Start again', () => this.open()),
      legend(),
    );
    box.replaceChildren(this.score, this.members, this.graph, controls);
    new ResizeObserver(() => this.#draw()).observe(this.graph);
  }

  /** Shows a schedule, unless another one is requested meanwhile. @param {string[]} [steps] */
  async open(steps = []) {
    const asked = ++this.asked;
    /** @type {Map<string, View>} */ const path = new Map();
    try {
      for (let length = Math.max(0, steps.length - PATH_MAX); length <= steps.length; length++) {
        const prefix = steps.slice(0, length);
        path.set(prefix.join(), this.path.get(prefix.join()) ?? (await configurationAfter(prefix)));
        if (asked !== this.asked) return;
      }
    } catch (error) {
      return toast(/** @type {Error} */ (error).message);
    }

    this.steps = steps;
    this.path = path;
    this.#draw();
    const mark = path.get(steps.join())?.mark;
    if (mark === 'zero' || mark === 'one') this.report('lost', steps);
    else this.report(mark === 'bivalent' && this.#delivered() >= this.goal ? 'won' : 'open', steps);
  }

  #delivered() {
    return this.steps.filter((step) => step.startsWith('d')).length;
  }

  #draw() {
    const { steps } = this;
    const view = this.path.get(steps.join());
    const size = { width: this.graph.clientWidth, height: this.graph.clientHeight };
    if (!view || !size.width) return;

    const hadFocus = this.graph.contains(document.activeElement);
    const take = (/** @type {string} */ step) => this.open([...steps, step]);
    put(this.score, { text: standing(view, this.#delivered()), 'data-moves': steps.length });
    update(this.members, ...view.members.map(member));
    update(this.graph, graph([...this.path.values()], steps, size, take));
    if (hadFocus && !this.graph.contains(document.activeElement))
      (this.graph.querySelector('[data-step]') ?? this.back).focus({ preventScroll: true });
  }
}

/** Describes the current configuration. @param {View} view @param {number} delivered */
function standing(view, delivered) {
  const count = `${delivered} ${delivered === 1 ? 'message' : 'messages'} delivered`;
  if (view.decided !== null) return `${count}. The nodes have decided: ${view.decided}.`;
  if (view.mark === 'bivalent') return `${count}. The decision can still be 0 or 1.`;
  if (view.mark === 'unknown') return `${count}. The search stopped at its limit: ${possible(view)}.`;
  return `${count}. The decision can be ${possible(view)}.`;
}

/** @param {import('../data/flp.js').Member} member */
function member({ id, wants, state }) {
  const { promised, accepted } = Object.fromEntries(state);
  return h(
    'p',
    { 'data-member': id },
    h('b', { text: wants === null ? `${id} only accepts` : `${id} proposes ${wants}` }),
    h('span', { text: `promised ${/^[1-9]/.test(promised) ? promised : 'nothing'}` }),
    h('span', { 'data-value': accepted.split(' ')[0], text: `accepted ${accepted.replace('under', 'in')}` }),
  );
}
