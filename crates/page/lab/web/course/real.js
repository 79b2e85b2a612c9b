// @ts-check
/** The last step: a cluster of real processes if there is one, and how to start one if there is none. */

import { installation } from '../data/ask.js';
import { request } from '../data/request.js';
import { leaderOf, view } from '../data/view.js';
import { summary } from '../data/words.js';
import { LiveTrace, act } from '../data/live.js';
import { Cluster } from '../drawings/cluster.js';
import { h, put } from '../shell/dom.js';

/** @typedef {import('./run.js').Callbacks} Callbacks */

const COMMANDS = `# in the directory of Synod’s sources
cargo install --locked --path crates/synod
synod demo`;

export class Real {
  /** @param {HTMLElement} box @param {Callbacks} callbacks */
  constructor(box, callbacks) {
    this.callbacks = callbacks;
    this.frame = 0;
    /** The killed leader, until another node leads. @type {{id:string, epoch:number, at:number}|null} */
    this.killed = null;
    /** The moment that is drawn. @type {import('./run.js').View|null} */ this.shown = null;
    this.allowed = false;
    /** True if there is no cluster, so that nothing can be killed. */ this.isExplained = false;
    this.box = h('div', { class: 'run' });
    box.replaceChildren(this.box);
  }

  async open() {
    const about = await request('/api/about').catch(() => ({ live: false }));
    if (!this.box.isConnected) return;
    if (about.live) this.#connect();
    else this.#explain();
  }

  #explain() {
    this.box.replaceChildren(
      h(
        'div',
        { class: 'real-start' },
        h('strong', { text: 'Start a cluster on your own machine' }),
        h('p', { text: 'It has three processes. The command opens this page with the cluster in it.' }),
        h('pre', {}, h('code', { text: COMMANDS })),
        installation && h('p', {}, h('a', { href: installation, text: 'How to install Synod' })),
        h('p', { class: 'quiet-text', text: 'Then open step 11 again, and kill the leader’s process.' }),
      ),
    );
    this.isExplained = true;
    if (this.allowed) this.callbacks.finish();
  }

  #connect() {
    this.says = h('p', { class: 'playback-caption run-says', role: 'status' });
    this.live = new LiveTrace();
    this.live.connect();
    this.cluster = new Cluster(h('div', { class: 'ring-box run-ring' }), {
      node: (node) => this.#click(node),
      nodeVerb: (node) => (this.#refusal(node) ? node : `${this.#verb(node)} ${node}`),
      tip: this.callbacks.tip,
    });
    this.box.replaceChildren(this.says, this.cluster.box);
    const frame = () => {
      this.#draw();
      this.frame = requestAnimationFrame(frame);
    };
    this.frame = requestAnimationFrame(frame);
  }

  /** @param {string} id */
  #verb(id) {
    const process = this.live?.cluster?.nodes.find((/** @type {any} */ one) => one.name === id);
    return process?.pid ? 'kill' : 'start';
  }

  /** Explains why a click on a node does nothing. Empty if it has an effect. @param {string} id */
  #refusal(id) {
    return this.shown && this.#verb(id) === 'kill' ? whyNotKill(this.shown, id) : '';
  }

  /** @param {string} node */
  async #click(node) {
    if (!this.allowed || !this.shown) return;
    const verb = this.#verb(node),
      refusal = this.#refusal(node),
      killed = { id: node, epoch: this.shown.byId.get(node)?.epoch ?? 0, at: performance.now() };
    this.callbacks.tip(null);
    if (refusal) return this.callbacks.announce(refusal);
    try {
      await act({ do: verb, node });
      // A restarted node may win the election itself, so a start ends the measurement.
      this.killed = verb === 'kill' ? killed : null;
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
    }
  }

  #draw() {
    const live = /** @type {LiveTrace} */ (this.live);
    if (!live.header.nodes.length) return;
    const v = view(live, live.until);
    this.shown = v;
    this.cluster?.draw(v, live.header.protocol, {
      label: (m) => (/ask|vote/.test(m.kind) ? [m.name] : undefined),
    });
    put(this.says, { text: summary(v, live.header.protocol) });
    const leader = leaderOf(v),
      { killed } = this;
    if (killed && leader && leader.id !== killed.id && leader.epoch > killed.epoch) {
      this.killed = null;
      this.callbacks.finish(Math.round(performance.now() - killed.at));
    }
  }

  allow() {
    this.allowed = true;
    this.box.classList.add('allowed');
    if (this.isExplained) this.callbacks.finish();
  }

  /** Kills nothing: only the reader may end a real process. */
  show() {
    this.callbacks.finish();
  }

  stop() {
    cancelAnimationFrame(this.frame);
    this.live?.close();
  }

  lab() {
    return this.live ? 'ui/' : '#sim';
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
