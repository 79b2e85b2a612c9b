// @ts-check
/** A simulated run that the reader can break at any moment. Each action adds lines to its script. */

import { lasting, nanoseconds, powerCut, simAddress, withLine } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { scriptTime, summary } from '../data/words.js';
import { Cluster } from '../drawings/cluster.js';
import { Logs } from '../drawings/logs.js';
import { calm, h, put, update } from '../shell/dom.js';
import { tip, toast } from '../shell/notices.js';
import { Player } from '../shell/player.js';
import { Narration } from './captions.js';

/** @typedef {import('../data/view.js').View} View @typedef {import('../data/view.js').NodeView} NodeView */
/**
 * @typedef {{label:string, line?:string}} Verb adds actions to the script, separated by semicolons
 * @typedef {Verb & {t:number}} Move
 * @typedef {object} Plan
 * @property {string} script
 * @property {number} from start of the first play, in seconds of the run
 * @property {number} at end of the first play
 * @property {import('./captions.js').Topic[]} topics
 * @property {boolean} [endless] keeps running between actions
 * @property {(n:NodeView) => string} [inside] text in the nodes; the default is their term
 * @property {boolean} [logs] shows all logs, aligned by index
 * @property {(v:View) => Verb[]} [verbs] buttons for other actions than a crash or a restart
 * @property {number} [turn] seconds that play after an action that does not reach the goal
 * @property {(trace:Trace, t:number) => number|null} until moment at which the goal is reached after an
 *   action at `t`; null if it is not
 * @property {(v:View) => Verb[][]} [ways] all that may still lead to the goal, if it can get out of reach
 * @property {(v:View) => void} [onFrame]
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

/** @type {Verb} */ export const WAIT = { label: 'Wait' };
/** @param {string} id @returns {Verb} */
export const crash = (id) => ({ label: `crash ${id}`, line: powerCut(id).join('; ') });
/** @param {string} id @returns {Verb} */
export const restart = (id) => ({ label: `restart ${id}`, line: `restart ${id}` });

export class Run {
  /** @param {HTMLElement} box @param {Plan} plan @param {import('./challenges.js').Report} [report] */
  constructor(box, plan, report = () => {}) {
    this.box = box;
    this.plan = plan;
    this.report = report;
    /** @type {Narration|null} */ this.run = null;
    /** The reader's moves in the shown run. @type {Move[]} */ this.moves = [];
    /** Number of the latest request. The answers to earlier ones are ignored. */ this.asked = 0;

    const says = h('p', { class: 'run-says', role: 'status' });
    const speed = plan.topics.includes('heartbeats') ? HEARTBEAT_SPEED : Infinity;
    this.player = new Player((t) => this.#draw(t), says, speed);
    const node = (/** @type {string} */ id) => {
      tip(null);
      this.#act(this.#click(id));
    };
    const gestures = { node, nodeVerb: (/** @type {string} */ id) => this.#click(id).label, tip };
    this.cluster = new Cluster(h('div', { class: 'ring-box' }), gestures, plan.inside);
    this.logs = plan.logs ? new Logs(4) : null;
    this.verbs = h('div', { class: 'verb-list run-verbs' });
    box.replaceChildren(
      says,
      h('div', { class: 'run-body' }, this.cluster.box, this.logs?.box),
      h('div', { class: 'run-controls' }, this.verbs, this.player.controls),
    );
  }

  /**
   * Plays the effect of the last move. Without one, plays the first part, and stops at the interesting
   * moment.
   * @param {Move[]} [moves]
   */
  async open(moves = []) {
    const { plan } = this;
    const trace = await this.#load(scriptOf(plan, moves));
    if (!trace) return;
    this.moves = moves;
    put(this.box, { 'data-way': null });

    const now = moves.at(-1)?.t;
    const won = now === undefined ? null : plan.until(trace, now);
    if (won !== null) return this.#play(Number(now), won, () => this.report('won', moves));

    this.report('open', moves);
    if (now === undefined) return this.#play(plan.from * 1e9, plan.at * 1e9);
    const end = now + turnOf(plan);
    this.#play(now, end, () => this.#lookAhead(view(trace, end)).catch((error) => toast(error.message)));
  }

  stop() {
    this.asked += 1;
    this.player.load(this.player.captions);
  }

  /** Returns the address of exactly this run, at this moment. */
  lab() {
    const header = this.run?.trace.header;
    return simAddress({ script: header?.script ?? this.plan.script, hash: header?.hash, t: this.player.t });
  }

  /** Simulates a script. Returns null after an error, or a newer request. @param {string} script */
  async #load(script) {
    this.stop();
    const { asked } = this;
    const notice = () => asked === this.asked && put(this.player.caption, { text: 'Simulating…' });
    const slow = setTimeout(notice, QUIET_MS);
    try {
      const trace = await Trace.whole(script);
      if (asked !== this.asked) return null;
      this.run = new Narration(trace, this.plan.topics);
      return trace;
    } catch (error) {
      if (this.run) this.player.seek(this.player.position);
      toast(/** @type {Error} */ (error).message);
      return null;
    } finally {
      clearTimeout(slow);
    }
  }

  /** @param {string} id */
  #click(id) {
    return !this.run || view(this.run.trace, this.player.t).byId.get(id)?.up ? crash(id) : restart(id);
  }

  /** Makes a move at the shown moment, instead of all later ones. @param {Verb} verb */
  #act(verb) {
    const t = Math.round(nanoseconds(scriptTime(this.player.t)));
    return this.open([...this.moves.filter((move) => move.t <= t), { ...verb, t }]);
  }

  /** Simulates each remaining way to the goal, and reports a dead end if none reaches it. @param {View} v */
  async #lookAhead(v) {
    const { plan, moves, asked } = this;
    if (!plan.ways) return;
    for (const way of plan.ways(v)) {
      const more = way.map((verb, i) => ({ ...verb, t: v.t + i * turnOf(plan) }));
      const trace = await Trace.run(scriptOf(plan, [...moves, ...more]));
      if (asked !== this.asked) return;
      if (plan.until(trace, v.t) === null) continue;
      return put(this.box, { 'data-way': way.map(({ label }) => label).join('; ') });
    }
    this.report('lost', moves);
  }

  /**
   * Plays a part of the run. The reader can go back to earlier parts, but not ahead.
   * @param {number} start @param {number} end @param {() => void} [then]
   */
  #play(start, end, then) {
    const { trace, captions } = /** @type {Narration} */ (this.run);
    const from = this.plan.from * 1e9;
    const goesOn = this.plan.endless && !calm();

    const bounds = [...new Set([from, start, end])].filter((t) => !captions.some((one) => one.t === t));
    const summaries = bounds.map((t) => ({ t, text: summary(view(trace, t), trace.header.protocol) }));
    const shown = [...captions.filter(({ t }) => t >= from && t <= end), ...summaries].sort(
      (a, b) => a.t - b.t,
    );
    this.player.load(shown);
    this.player.play(
      shown.findIndex(({ t }) => t === start),
      () => {
        then?.();
        if (!goesOn) return;
        if (end < trace.until) this.#play(end, trace.until);
        else if (end < ENDLESS_NS_MAX) this.#act(WAIT);
        else this.open();
      },
    );
  }

  /** @param {number} t */
  #draw(t) {
    const { run, plan, player } = this;
    if (!run) return;
    const v = view(run.trace, t);
    const since = player.captions[Math.floor(player.position)].t;

    const button = (/** @type {string} */ text, /** @type {() => void} */ onclick) =>
      h('button', { type: 'button', class: 'verb', text, onclick });
    const verbs = plan.verbs?.(v).map((verb) => button(verb.label, () => this.#act(verb)));
    if (verbs)
      update(
        this.verbs,
        ...verbs,
        button('Start again', () => this.open()),
      );

    this.logs?.draw(v, run.trace.header.protocol, run.replaced);
    this.cluster.draw(v, run.trace.header.protocol, {
      // A lost message stays until the next event.
      label: (m) => (m.dying && Number(m.end) < since ? undefined : run.labels.get(m.m)),
      count: (n) => countOf(n, run, t),
      requests: run.requests.filter((request) => request.t >= plan.from * 1e9),
    });
    plan.onFrame?.(v);
    this.box.classList.toggle('broken', player.caption.textContent.includes('Broken: '));
    this.box.dataset.t = String(Math.round(t));
  }
}

/** Returns the time that plays after a move, in nanoseconds. @param {Plan} plan */
function turnOf({ turn = TURN }) {
  return Math.round(turn * 1e9);
}

/** @param {Plan} plan @param {Move[]} moves */
function scriptOf({ script }, moves) {
  const lines = moves.flatMap(
    ({ t, line }) => line?.split('; ').map((one) => `at ${scriptTime(t)} ${one}`) ?? [],
  );
  const last = moves.at(-1);
  return last ? lasting(lines.reduce(withLine, script), last.t + AFTER_NS) : script;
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
  return { nodes: n.durable >= index ? [n.id, ...peers] : peers, what: `for ${entry.split('=').at(-1)}` };
}
