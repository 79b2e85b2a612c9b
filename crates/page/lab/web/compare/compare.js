// @ts-check
/** One fault script on several protocols at once, with one cursor over all of them. */

import { h, put, update } from '../shell/dom.js';
import { Measures } from './measures.js';
import { PROTOCOLS, WORDS, aboutProtocol } from '../data/protocols.js';
import { Cluster } from '../drawings/cluster.js';
import { simAddress, withProtocol } from '../data/script.js';
import { SpaceTime } from '../drawings/spacetime.js';
import { Trace } from '../data/trace.js';
import { leaderOf, view } from '../data/view.js';
import { duration, summary } from '../data/words.js';

/** @typedef {import('./measures.js').Cost} Cost */
/**
 * @typedef {{choose:(ids:string[])=>void, act:(line:string)=>void, seek:(t:number)=>void,
 * tip:(text:string|null, at?:DOMRect)=>void, hold:()=>void}} Callbacks
 */

/** First run: the leader crashes, and restarts later. */
export const LOCKSTEP_SCRIPT = `synod-script 1
protocol raft
nodes 3
seed 7
for 8s
latency 20ms
election 500ms
heartbeat 150ms
disk 2ms
clients 2 every 300ms keys 3 mix put:3,get:1
at 3s crash leader
at 5s restart all
`;

const ABOUT =
  'All protocols get the same requests and the same faults at the same times. All of them store one log ' +
  'on a majority of the nodes. They differ in how they elect a leader, and in their terms. Click a node ' +
  'to crash it in all of them.';

/** Runs of several protocols, with the interface of a single trace. */
export class Lockstep {
  /** @param {string} script @param {{id:string, trace:Trace}[]} runs */
  constructor(script, runs) {
    this.runs = runs;
    const first = runs[0].trace.header;
    // The faults are common to all runs, but each protocol has its own elections.
    const marks = first.marks.filter((m) => m.kind !== 'leader');
    this.header = {
      ...first,
      protocol: 'lockstep',
      script,
      marks,
      hash: runs.map((run) => run.trace.header.hash).join('-'),
      events: runs.reduce((sum, run) => sum + run.trace.header.events, 0),
    };
    this.chunks = { size: 0 };
    this.onload = () => {};
  }

  /**
   * Runs a script with several protocols.
   * @param {string} script @param {string[]} ids
   * @param {{signal?:AbortSignal, progress?:(share:number) => void}} [options]
   */
  static async run(script, ids, { signal, progress } = {}) {
    const shares = ids.map(() => 0);
    const runs = ids.map(async (id, i) => {
      const report = (/** @type {number} */ share) => {
        shares[i] = share;
        progress?.(shares.reduce((sum, one) => sum + one, 0) / shares.length);
      };
      const trace = await Trace.run(withProtocol(script, id), { signal, progress: report });
      report(1);
      await trace.ensure(0, trace.until);
      return { id, trace };
    });
    return new Lockstep(script, await Promise.all(runs));
  }

  get until() {
    return this.header.until;
  }
  get start() {
    return 0;
  }
  async ensure() {}

  /** @param {number} t */
  chunkAt(t) {
    return this.runs[0].trace.chunkAt(t);
  }
}

/** One protocol: its text, its ring and its diagram. */
class Lane {
  /** @param {string} id @param {Trace} trace @param {Callbacks} callbacks */
  constructor(id, trace, callbacks) {
    this.id = id;
    this.trace = trace;
    this.measures = new Measures(trace);
    this.t = 0;
    this.link = h('a', { text: aboutProtocol(id)?.name ?? id, title: 'Open this run' });
    this.says = h('p');
    this.cost = h('p', { class: 'counts' });
    const cluster = h('div', { class: 'ring-box' }),
      time = h('div', { class: 'spacetime' }),
      words = h('div', { class: 'lane-words' }, h('h2', {}, this.link), this.says, this.cost);
    this.el = h('article', { class: 'lane', 'data-lane': id }, words, cluster, time);
    const node = (/** @type {string} */ id) => callbacks.act(this.nodeVerb(id)),
      link = (/** @type {string} */ a, /** @type {string} */ b) => callbacks.act(this.linkVerb(a, b));
    const gestures = {
      node,
      link,
      linkMenu: link,
      tip: callbacks.tip,
      nodeVerb: (/** @type {string} */ id) => `${this.nodeVerb(id)}, with all protocols`,
      linkVerb: (/** @type {string} */ a, /** @type {string} */ b) =>
        `${this.linkVerb(a, b)}, with all protocols`,
    };
    this.cluster = new Cluster(cluster, gestures);
    this.time = new SpaceTime(time, callbacks);
  }

  /** @param {Trace} trace */
  show(trace) {
    this.trace = trace;
    this.measures = new Measures(trace);
    this.time.show(trace, true);
    put(this.link, { href: simAddress({ script: trace.header.script, hash: trace.header.hash }) });
  }

  /** @param {string} node */
  nodeVerb(node) {
    return `${view(this.trace, this.t).byId.get(node)?.up ? 'crash' : 'restart'} ${node}`;
  }

  /** @param {string} a @param {string} b */
  linkVerb(a, b) {
    return `${view(this.trace, this.t).cuts.has(`${a}>${b}`) ? 'heal' : 'cut'} ${a} ${b}`;
  }

  /** @param {number} t @param {boolean} playing */
  draw(t, playing) {
    const v = view(this.trace, t),
      { protocol } = this.trace.header;
    this.t = t;
    this.cluster.draw(v, protocol);
    this.time.moveTo(t);
    if (playing) this.time.reveal(t, true);
    this.time.draw();
    put(this.says, { text: summary(v, protocol) });
    this.el.dataset.leader = leaderOf(v)?.id ?? '';
  }
}

export class Compare {
  /** @param {HTMLElement} box @param {Callbacks} callbacks */
  constructor(box, callbacks) {
    this.callbacks = callbacks;
    /** @type {Lane[]} */ this.rows = [];
    /** @type {Lockstep|null} */ this.lockstep = null;
    this.costsKey = '';
    this.chooser = h('div', { class: 'filters', role: 'group', 'aria-label': 'Protocols' });
    this.verbs = h('div', { class: 'verb-list' });
    this.list = h('div', { class: 'lanes' });
    this.costs = h('table', { class: 'costs' });
    const head = h(
      'header',
      { class: 'page-head' },
      h('p', { class: 'eyebrow', text: 'Protocols' }),
      h('h1', { text: 'Four consensus protocols under the same faults' }),
      h('p', { text: ABOUT }),
      h('div', { class: 'choices' }, this.chooser, this.verbs),
    );
    const section = (/** @type {string} */ text, /** @type {HTMLElement} */ table) => [
      h('h2', { text }),
      h('div', { class: 'wide', tabindex: 0 }, table),
    ];
    const tables = [...section('Costs up to the cursor', this.costs), ...section('Terms', dictionary())];
    box.replaceChildren(head, this.list, h('section', { class: 'tables' }, ...tables));
  }

  /** @param {Lockstep} lockstep */
  show(lockstep) {
    this.lockstep = lockstep;
    const { runs } = lockstep;
    if (this.rows.map((row) => row.id).join() !== runs.map((run) => run.id).join()) {
      this.rows = runs.map(({ id, trace }) => new Lane(id, trace, this.callbacks));
      this.list.replaceChildren(...this.rows.map((row) => row.el));
    }
    this.rows.forEach((row, i) => row.show(runs[i].trace));
    update(this.chooser, ...PROTOCOLS.map((p) => this.#chip(p.id, p.name)));
    this.costsKey = '';
  }

  /** @param {string} id @param {string} text */
  #chip(id, text) {
    const pressed = String(this.rows.some((row) => row.id === id)),
      attributes = { 'aria-pressed': pressed, onclick: () => this.#choose(id) };
    return h('button', { type: 'button', class: 'chip', key: id, 'data-protocol': id, text, ...attributes });
  }

  /** Adds a protocol or removes it. @param {string} id */
  #choose(id) {
    const ids = this.rows.map((row) => row.id),
      next = PROTOCOLS.map((p) => p.id).filter((other) => ids.includes(other) !== (other === id));
    if (next.length) this.callbacks.choose(next);
  }

  /** The common window of all diagrams. */
  get from() {
    return this.rows[0]?.time.from ?? 0;
  }
  get to() {
    return this.rows[0]?.time.to ?? 1;
  }

  /** @param {number} from @param {number} to */
  setWindow(from, to) {
    for (const row of this.rows) row.time.setWindow(from, to);
  }

  /** @param {number} factor */
  zoom(factor) {
    for (const row of this.rows) row.time.zoom(factor);
  }

  recolour() {
    for (const row of this.rows) row.time.recolour();
  }

  /** @param {number} t @param {boolean} playing */
  draw(t, playing) {
    // The window that was moved last determines the others.
    const moved = this.rows.find(
      ({ time }) => time.from !== this.window?.from || time.to !== this.window?.to,
    );
    if (moved) this.setWindow(moved.time.from, moved.time.to);
    for (const row of this.rows) row.draw(t, playing);
    this.window = { from: this.from, to: this.to };
    this.#drawVerbs(t);
    this.#drawCosts(t);
  }

  /** @param {number} t */
  #drawVerbs(t) {
    const v = view(this.rows[0].trace, t),
      ids = v.nodes.map((n) => n.id),
      few = ids.slice(0, v.quorum - 1),
      many = ids.slice(v.quorum - 1);
    const verbs = ['crash leader', 'pause leader', `partition ${few.join(' ')} | ${many.join(' ')}`];
    if (v.nodes.some((n) => !n.up)) verbs.unshift('restart all');
    if (v.cuts.size) verbs.unshift('heal');
    if (v.nodes.some((n) => n.paused)) verbs.unshift('resume all');
    const button = (/** @type {string} */ line) => {
      const attributes = { text: line, 'data-line': line, onclick: () => this.callbacks.act(line) };
      return h('button', { type: 'button', class: 'verb', key: line, ...attributes });
    };
    update(this.verbs, ...verbs.map(button));
  }

  /** @param {number} t */
  #drawCosts(t) {
    const costs = this.rows.map((row) => row.measures.at(t)),
      key = JSON.stringify(costs);
    if (key === this.costsKey) return;
    this.costsKey = key;
    this.rows.forEach(({ cost }, i) => put(cost, { text: costSays(costs[i]) }));
    const names = this.rows.map(({ id }) => h('th', { scope: 'col', text: aboutProtocol(id)?.name ?? id })),
      lines = costLines(oneWay(this.lockstep?.header.script ?? ''));
    const rows = lines.map(([text, format]) =>
      h('tr', {}, h('th', { scope: 'row', text }), ...costs.map((c) => h('td', { text: format(c) }))),
    );
    update(this.costs, h('thead', {}, h('tr', {}, h('th'), ...names)), h('tbody', {}, ...rows));
  }
}

/** @param {Cost} cost */
function costSays({ messages, syncs, commits, leaderless }) {
  return (
    `${count(messages)} messages, ${count(syncs)} syncs, ${count(commits)} committed; ` +
    `${duration(leaderless)} without a leader`
  );
}

/**
 * Rows of the table of costs. @param {number|null} delay of every message
 * @returns {[string, (c:Cost) => string][]}
 */
function costLines(delay) {
  const per = (/** @type {number} */ n, /** @type {Cost} */ { commits }) =>
    `${count(n)}, ${commits ? (n / commits).toFixed(1) : '–'}`;
  const latency = (/** @type {Cost} */ { median }) => {
    if (median === null) return '–';
    return `${duration(median)}${delay ? `, ${(median / delay).toFixed(1)} message delays` : ''}`;
  };
  return [
    ['Committed entries', (c) => count(c.commits)],
    ['Messages; for each entry', (c) => per(c.messages, c)],
    ['Bytes; for each entry', (c) => per(c.bytes, c)],
    ['Disk syncs; for each entry', (c) => per(c.syncs, c)],
    ['Median latency of a write', latency],
    ['Time without a leader', (c) => duration(c.leaderless)],
    ['Longest time without an acknowledged write', (c) => duration(c.quiet)],
  ];
}

/** @param {number} n */
function count(n) {
  return n.toLocaleString('en');
}

/** Returns the latency of messages if it is the same for all. @param {string} script */
function oneWay(script) {
  const ms = /^latency (\d+)ms$/m.exec(script)?.[1];
  return ms ? Number(ms) * 1e6 : null;
}

/** The table of terms. */
function dictionary() {
  const head = PROTOCOLS.map((p) => h('th', { scope: 'col', text: p.name }));
  const rows = WORDS.map(([key, text]) =>
    h('tr', {}, h('th', { scope: 'row', text }), ...PROTOCOLS.map((p) => h('td', { text: p[key] }))),
  );
  return h(
    'table',
    { class: 'dictionary' },
    h('thead', {}, h('tr', {}, h('th'), ...head)),
    h('tbody', {}, ...rows),
  );
}
