// @ts-check
/** A cluster of real processes if there is one, and how to start one if there is none. */

import { installation } from '../data/ask.js';
import { LiveTrace, act } from '../data/live.js';
import { request } from '../data/request.js';
import { leaderOf, view } from '../data/view.js';
import { summary } from '../data/words.js';
import { Cluster } from '../drawings/cluster.js';
import { h, put } from '../shell/dom.js';
import { tip, toast } from '../shell/notices.js';

const COMMANDS = `# in the directory of Synod’s sources
cargo install --locked --path crates/synod
synod demo`;

export class Live {
  /** @param {HTMLElement} box */
  constructor(box) {
    this.frame = 0;
    this.trace = new LiveTrace();
    /** The killed leader, until another node leads. @type {{id:string, epoch:number, at:number}|null} */
    this.killed = null;
    /** The moment that is drawn. @type {import('./run.js').View|null} */ this.shown = null;

    this.says = h('p', { class: 'run-says', role: 'status' });
    this.todo = h('p', {
      class: 'landing-todo',
      role: 'status',
      text: 'Click the leader to kill its process.',
    });
    this.cluster = new Cluster(h('div', { class: 'ring-box' }), {
      node: (node) => this.#click(node),
      nodeVerb: (node) => (this.#refusal(node) ? node : `${this.#verb(node)} ${node}`),
      tip,
    });
    this.box = h('div', { class: 'landing' }, h('h1', { tabindex: -1, text: 'A cluster of real processes' }));
    box.replaceChildren(this.box);
  }

  async open() {
    const about = await request('/api/about').catch(() => ({ live: false }));
    if (!this.box.isConnected) return;
    if (about.live) this.#connect();
    else this.#explain();
  }

  stop() {
    cancelAnimationFrame(this.frame);
    this.trace.close();
  }

  #explain() {
    const text = `The code in the figures also runs on real machines. These commands start three processes on
      yours, and print the address of this page with the cluster in it.`;
    this.box.append(h('p', { class: 'landing-text', text }), h('pre', { text: COMMANDS }));
    if (installation)
      this.box.append(h('a', { class: 'way', href: installation, text: 'How to install Synod' }));
  }

  #connect() {
    this.box.append(
      h('div', { class: 'picture' }, this.says, this.cluster.box),
      this.todo,
      h('a', { class: 'way', href: 'ui/', text: 'Open the console' }),
    );
    this.trace.connect();
    const frame = () => {
      this.#draw();
      this.frame = requestAnimationFrame(frame);
    };
    frame();
  }

  /** @param {string} id */
  #verb(id) {
    const process = this.trace.cluster?.nodes.find((/** @type {any} */ one) => one.name === id);
    return process?.pid ? 'kill' : 'start';
  }

  /** Explains why a click on a node does nothing. Empty if it has an effect. @param {string} id */
  #refusal(id) {
    return this.shown && this.#verb(id) === 'kill' ? whyNotKill(this.shown, id) : '';
  }

  /** @param {string} node */
  async #click(node) {
    const verb = this.#verb(node);
    const refusal = this.#refusal(node);
    const killed = { id: node, epoch: this.shown?.byId.get(node)?.epoch ?? 0, at: performance.now() };
    tip(null);
    if (refusal) return put(this.todo, { text: refusal });
    try {
      await act({ do: verb, node });
      // A restarted node may win the election itself, so a start ends the measurement.
      this.killed = verb === 'kill' ? killed : null;
    } catch (error) {
      toast(/** @type {Error} */ (error).message);
    }
  }

  #draw() {
    const { trace, killed } = this;
    if (!trace.header.nodes.length) return;
    const v = view(trace, trace.until);
    this.shown = v;
    this.cluster.draw(v, trace.header.protocol, {
      label: (m) => (/ask|vote/.test(m.kind) ? [m.name] : undefined),
    });
    put(this.says, { text: summary(v, trace.header.protocol) });

    const leader = leaderOf(v);
    if (!killed || !leader || leader.id === killed.id || leader.epoch <= killed.epoch) return;
    const ms = Math.round(performance.now() - killed.at);
    put(this.todo, {
      text: `After ${ms} ms the others had a new leader. Click ${killed.id} to start it again.`,
    });
    this.killed = null;
  }
}

/**
 * Explains why the end of a process would show no election. Empty if it would.
 * @param {import('./run.js').View} v @param {string} id
 */
function whyNotKill(v, id) {
  const leader = leaderOf(v),
    others = v.nodes.filter((n) => n.id !== id && n.up && !n.paused);
  if (!leader) return 'There is no leader at the moment.';
  if (id !== leader.id) return `${id} does not lead, so nobody would be elected. Click ${leader.id}.`;
  if (2 * others.length > v.nodes.length) return '';
  return `Without ${id}, no majority would be left to elect a leader. Start the other nodes first.`;
}
