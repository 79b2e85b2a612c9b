// @ts-check
/** A simulated run in the course, played event by event. An action of the reader adds lines to the script. */

import { lasting, nanoseconds, simAddress, withLine } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { scriptTime, summary } from '../data/words.js';
import { Cluster } from '../drawings/cluster.js';
import { Logs } from '../drawings/logs.js';
import { h, put, update } from '../shell/dom.js';
import { Player } from '../shell/player.js';
import { omissionNote } from '../shell/notices.js';
import { Narration } from './captions.js';

/** @typedef {import('../data/view.js').View} View @typedef {import('../data/view.js').NodeView} NodeView */
/**
 * Callbacks of a picture: `done` after an action at `t` of a run, `finish` where there is no run. If `still`
 * is true, the picture starts no animation by itself. `begin` announces that another run replaces the last
 * one.
 * @typedef {{done:(run:any, t:any) => void, finish:(score?:number) => void, announce:(text:string) => void,
 *   showError:(text:string) => void, tip:(text:string|null, at?:DOMRect) => void, still:boolean,
 *   begin?:() => void}} Callbacks
 * @typedef {{label:string, line?:string, script?:string}} Verb adds actions to the script, separated by
 *   semicolons, or replaces the script
 * @typedef {object} Plan
 * @property {string} script
 * @property {number} from start of the first play, in seconds of the run
 * @property {number} at end of the first play
 * @property {import('./captions.js').Topic[]} topics
 * @property {boolean} [anyTime] actions take place at the shown moment, and add up. Otherwise each one starts
 *   from `at`, so that it has the result that the words describe
 * @property {boolean} [endless] keeps running between actions
 * @property {(n:NodeView) => string} [inside] text in the nodes; the default is their term
 * @property {boolean} [logs] shows all logs, aligned by index
 * @property {(id:string, v:View) => Verb|string} [click] effect of a click on a node, or why there is none
 * @property {(v:View) => Verb[]} [verbs] buttons for other actions
 * @property {number} [turn] seconds that play after an action without the expected effect
 * @property {(trace:Trace, t:number) => number|null} until moment at which the effect of an action at `t`
 *   can be seen; null if the action did not do what the reader was asked to do
 */

const TURN = 1.2;
/** Minimum length of a run after an action. */
const AFTER_NS = 5e9;
/** An endless run starts again after this time, because each action simulates all of it. */
const ENDLESS_NS_MAX = 60e9;
/** Nanoseconds of the run in a millisecond, while heartbeats are shown. Each can be read at this speed. */
const HEARTBEAT_SPEED = 0.07e6;
/** Simulations that end within this time show no notice. */
const QUIET_MS = 500;

/** Crashes a node that runs, and restarts one that does not. @type {NonNullable<Plan['click']>} */
export function crashOrRestart(id, v) {
  const line = `${v.byId.get(id)?.up ? 'crash' : 'restart'} ${id}`;
  return { label: line, line };
}

export class Run {
  /** @param {HTMLElement} box @param {Plan} plan @param {Callbacks} callbacks */
  constructor(box, plan, callbacks) {
    this.plan = plan;
    this.callbacks = callbacks;
    /** @type {Narration|null} */ this.run = null;
    /** The run before any action. @type {Trace|null} */ this.first = null;
    /** The reader's lines in the shown run. @type {{t:number, line:string}[]} */ this.actions = [];
    this.allowed = false;
    /** Number of the latest request. The answers to earlier ones are ignored. */ this.asked = 0;
    const speed = plan.topics.includes('heartbeats') ? HEARTBEAT_SPEED : Infinity;
    this.player = new Player((t) => this.#draw(t), callbacks.still, speed);
    this.cluster = new Cluster(
      h('div', { class: 'ring-box run-ring' }),
      {
        node: (id) => this.#click(id),
        nodeVerb: (id) => /** @type {Verb} */ (this.#effect(id)).label ?? id,
        tip: callbacks.tip,
      },
      plan.inside,
    );
    this.logs = plan.logs ? new Logs(5) : null;
    this.verbs = h('div', { class: 'verb-list run-verbs', hidden: !plan.verbs });
    const { caption, controls } = this.player,
      again = { text: '↺', title: 'Start again', 'aria-label': 'Start again', onclick: () => this.open() };
    controls.append(h('button', { type: 'button', class: 'run-again', ...again }));
    this.box = h(
      'div',
      { class: 'run' },
      caption,
      h('div', { class: 'run-body' }, this.cluster.box, this.logs?.box),
      h('div', { class: 'run-controls' }, this.verbs, controls),
      plan.topics.includes('election') && omissionNote(),
    );
    box.replaceChildren(this.box);
  }

  /** Plays the first part, and stops at the interesting moment. */
  async open() {
    this.callbacks.begin?.();
    const { script, from, at } = this.plan,
      trace = await this.#load(script);
    if (!trace) return;
    this.first = trace;
    this.actions = [];
    this.#play(from * 1e9, at * 1e9);
  }

  allow() {
    this.allowed = true;
    this.box.classList.add('allowed');
    this.#draw(this.player.t);
  }

  /** Performs the action of the first button, or else that of the last node which has one. */
  async show() {
    const clicks = this.#actionView()?.nodes.map((n) => this.#effect(n.id)) ?? [],
      verb = this.#verbs()[0] ?? clicks.findLast((one) => typeof one !== 'string');
    if (verb) await this.#act(verb);
  }

  stop() {
    this.asked += 1;
    // Cancels the goal too: it belongs to a run that is being replaced.
    this.player.load(this.player.events);
  }

  /** Returns the address of exactly this run, at this moment. */
  lab() {
    const header = this.run?.trace.header;
    return simAddress({ script: header?.script ?? this.plan.script, hash: header?.hash, t: this.player.t });
  }

  /** Simulates a script. Returns null after an error, or a newer request. @param {string} script */
  async #load(script) {
    this.stop();
    const { asked } = this,
      notice = () => asked === this.asked && put(this.player.caption, { text: 'Simulating…' }),
      slow = setTimeout(notice, QUIET_MS);
    try {
      const trace = await Trace.whole(script);
      if (asked !== this.asked) return null;
      this.run = new Narration(trace, this.plan.topics);
      return trace;
    } catch (error) {
      this.player.seek(this.player.t);
      this.callbacks.showError(/** @type {Error} */ (error).message);
      return null;
    } finally {
      clearTimeout(slow);
    }
  }

  /** Returns the state in which an action of the reader takes place. */
  #actionView() {
    if (!this.run || !this.first) return null;
    return this.plan.anyTime ? view(this.run.trace, this.player.t) : view(this.first, this.plan.at * 1e9);
  }

  #verbs() {
    const v = this.#actionView();
    return (v && this.plan.verbs?.(v)) ?? [];
  }

  /** Returns the effect of a click on a node, or why there is none. @param {string} id */
  #effect(id) {
    const { click, anyTime } = this.plan,
      v = this.#actionView();
    if (!v || !click) return '';
    if (!this.allowed) return 'Answer the question first.';
    return this.actions.length && !anyTime ? 'Press ↺ to start again.' : click(id, v);
  }

  /** @param {string} id */
  #click(id) {
    const effect = this.#effect(id);
    this.callbacks.tip(null);
    if (typeof effect !== 'string') this.#act(effect);
    else if (effect) this.callbacks.announce(effect);
  }

  /** Runs the script again with an action, and plays until its effect can be seen. @param {Verb} verb */
  async #act({ line, script = this.plan.script }) {
    const { plan } = this,
      time = scriptTime(this.#actionView()?.t ?? 0),
      now = Math.round(nanoseconds(time)),
      earlier = plan.anyTime ? this.actions.filter(({ t }) => t <= now) : [],
      added = (line?.split('; ') ?? []).map((one) => ({ t: now, line: `at ${time} ${one}` })),
      actions = [...earlier, ...added],
      whole = actions.reduce((text, action) => withLine(text, action.line), script);
    if (!plan.anyTime) this.callbacks.begin?.();
    const trace = await this.#load(line || plan.anyTime ? lasting(whole, now + AFTER_NS) : whole);
    if (!trace) return;
    const end = plan.until(trace, now),
      start = script === plan.script ? now : plan.from * 1e9;
    this.actions = end === null && !plan.anyTime ? [] : actions;
    if (end === null) this.#play(start, now + (plan.turn ?? TURN) * 1e9);
    else this.#play(start, end, () => this.callbacks.done(trace, now));
  }

  /**
   * Plays a part of the run. Later events stay hidden, because they could answer the question.
   * @param {number} start @param {number} end @param {() => void} [then]
   */
  #play(start, end, then) {
    const { trace, captions } = /** @type {Narration} */ (this.run),
      { from, endless } = this.plan,
      state = (/** @type {number} */ t) => ({ t, text: summary(view(trace, t), trace.header.protocol) }),
      events = captions.filter(({ t }) => t >= from * 1e9 && t <= end),
      goesOn = endless && !this.callbacks.still;
    if (events[0]?.t !== from * 1e9) events.unshift(state(from * 1e9));
    if (events.at(-1)?.t !== end && !goesOn) events.push(state(end));
    this.player.load(events);
    this.player.t = start;
    this.player.play(end, () => {
      then?.();
      if (!goesOn) return;
      if (end < trace.until) this.#play(end, trace.until);
      else if (end < ENDLESS_NS_MAX) this.#act({ label: 'Wait' });
      else this.open();
    });
  }

  /** @param {number} t */
  #draw(t) {
    const { run, plan } = this;
    if (!run) return;
    const v = view(run.trace, t),
      since = this.player.events.findLast((e) => e.t <= t)?.t ?? 0;
    const verbs = this.#verbs().map((verb) => {
      const looks = { type: 'button', class: 'verb', 'data-line': verb.line, disabled: !this.allowed };
      return h('button', { ...looks, onclick: () => this.#act(verb) }, verb.label);
    });
    update(this.verbs, ...verbs);
    this.logs?.draw(v, run.trace.header.protocol, run.replaced);
    this.cluster.draw(v, run.trace.header.protocol, {
      // A lost message stays until the next event.
      label: (m) => (m.dying && Number(m.end) < since ? undefined : run.labels.get(m.m)),
      count: (n) => countOf(n, run, t),
      requests: run.requests.filter((request) => request.t >= plan.from * 1e9),
    });
    this.box.classList.toggle('broken', this.player.caption.textContent.includes('Broken: '));
    this.box.dataset.t = String(Math.round(t));
  }
}

/**
 * Returns what a node counts towards a majority: its votes, or the acknowledgements of a leader's entry.
 * @param {NodeView} n @param {Narration} run @param {number} t
 * @returns {import('../drawings/cluster.js').Count|null}
 */
function countOf(n, run, t) {
  if (!n.up || !/leader|candidate/.test(n.role)) return null;
  if (n.pre) return null;
  const index = Math.min(n.last, n.committed + 1),
    entry = n.log.find(([at]) => at === index)?.[2] ?? 'no-op',
    isNew = run.votes.some((vote) => vote.to === n.id && vote.t === t);
  if (n.role === 'candidate' || isNew || entry === 'no-op' || !run.topics.includes('commits'))
    return { nodes: run.voters(n.id, n.epoch, t), what: 'votes' };
  const peers = n.fields.flatMap(([, text]) => {
    const [, id, matched] = /^(\S+): matched (\d+)/.exec(text) ?? [];
    return Number(matched) >= index ? [id] : [];
  });
  return { nodes: n.durable >= index ? [n.id, ...peers] : peers, what: `for ${entry}` };
}
