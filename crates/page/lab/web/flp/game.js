// @ts-check
/** The reader as the network: three processes run Paxos, and the reader chooses each step in a graph. */

import { request } from '../data/request.js';
import { sizeOf, verb } from '../drawings/stepper.js';
import { h, put, update } from '../shell/dom.js';
import { PATH_MAX, graph, legend, possible } from './graph.js';

/** @typedef {import('./graph.js').View} View */
/** @typedef {'adversary'|'timely'} Scheduler */
/** @typedef {{moved:(view:View) => void, showError:(text:string) => void}} Callbacks */

/** Minimum number of messages that the adversary delivers at one press. */
export const DELIVERIES = 12;
/** Maximum number of turns of a scheduler at one press. It stops there. */
const TURNS_MAX = 100;

/**
 * Schedulers return their next steps.
 * @type {Record<Scheduler, (view:View, delivered:number) => string[]>}
 */
const SCHEDULERS = {
  // Lemma 3 of the paper: before the step that is due, take steps that keep both decisions possible.
  // It stops where the reader can see a step that would fix the decision.
  adversary: ({ turn, enabled }, delivered) => {
    const isDone = delivered >= DELIVERIES && enabled.some((one) => one.mark !== 'bivalent');
    return turn?.before && !isDone ? [...turn.before, turn.due] : [];
  },
  // The oldest message is first, and timeouts are last.
  timely: ({ enabled }) => enabled.slice(0, 1).map((one) => one.step),
};
const LABELS = { adversary: 'Adversary plays', timely: 'Deliver on time' };

export class Game {
  /** @param {HTMLElement} box @param {Scheduler[]} schedulers one button each @param {Callbacks} callbacks */
  constructor(box, schedulers, callbacks) {
    this.callbacks = callbacks;
    /** @type {string[]} */ this.steps = [];
    /** The last configurations, by their schedules. @type {Map<string, View>} */ this.path = new Map();
    this.asked = 0;
    this.allowed = false;
    this.score = h('p', { class: 'playback-caption score', role: 'status' });
    this.members = h('div', { class: 'flp-members' });
    this.graph = h('div', { class: 'stepper-drawing flp-graph' });
    this.schedulers = schedulers.map((name) => verb(name, LABELS[name], () => this.play(name)));
    this.back = verb('back', 'Take back', () => this.#move(this.steps.slice(0, -1)));
    this.anew = verb('anew', 'Start again', () => this.#move([]));
    const verbs = h('div', { class: 'stepper-verbs' }, ...this.schedulers, this.back, this.anew),
      foot = h('div', { class: 'stepper-foot' }, legend(), verbs);
    this.box = h('div', { class: 'stepper' }, this.score, this.members, this.graph, foot);
    box.replaceChildren(this.box);
    new ResizeObserver(() => this.#draw()).observe(this.graph);
  }

  allow() {
    this.allowed = true;
    put(this.box, { 'data-allowed': true });
    this.#draw();
  }

  stop() {
    this.asked += 1;
  }

  /** Number of delivered messages. */
  get delivered() {
    return this.steps.filter((step) => step.startsWith('d')).length;
  }

  /**
   * Shows a schedule. Returns null after an error, or if another one was requested meanwhile.
   * @param {string[]} steps
   */
  async load(steps) {
    const asked = ++this.asked,
      /** @type {Map<string, View>} */ path = new Map();
    try {
      for (let length = Math.max(0, steps.length - PATH_MAX); length <= steps.length; length++) {
        const body = { steps: steps.slice(0, length) },
          key = body.steps.join();
        path.set(key, this.path.get(key) ?? (await request('/api/flp', { body })));
        if (asked !== this.asked) return null;
      }
    } catch (error) {
      if (asked === this.asked) this.callbacks.showError(/** @type {Error} */ (error).message);
      return null;
    }
    this.steps = steps;
    this.path = path;
    this.#draw();
    return path.get(steps.join()) ?? null;
  }

  /** Lets a scheduler continue the schedule. @param {Scheduler} name */
  async play(name) {
    const before = this.delivered;
    let view = await this.load(this.steps);
    for (let turn = 0; view && turn < TURNS_MAX; turn++) {
      const more = SCHEDULERS[name](view, this.delivered - before);
      if (!more.length) break;
      view = await this.load([...this.steps, ...more]);
    }
    if (view) this.callbacks.moved(view);
  }

  /** @param {string[]} steps */
  async #move(steps) {
    const view = await this.load(steps);
    if (view) this.callbacks.moved(view);
  }

  #draw() {
    const { steps, delivered } = this,
      view = this.path.get(steps.join());
    if (!view) return;
    const mark = view.decided === null ? view.mark : 'decided',
      hadFocus = this.graph.contains(document.activeElement),
      take = (/** @type {string} */ step) => this.#move([...steps, step]);
    put(this.score, { text: standing(view, delivered), 'data-moves': steps.length, 'data-mark': mark });
    update(this.members, ...view.members.map(member));
    const size = sizeOf(this.graph);
    if (size.width)
      update(this.graph, graph([...this.path.values()], steps, size, this.allowed ? take : null));
    for (const button of [this.back, this.anew]) put(button, { 'aria-disabled': String(!steps.length) });
    for (const button of this.schedulers) {
      const next = SCHEDULERS[/** @type {Scheduler} */ (button.dataset.verb)](view, 0);
      put(button, { 'aria-disabled': String(!next.length) });
    }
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

/** @param {import('./graph.js').Member} member */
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
