// @ts-check
/** The events of the demo’s cluster as they arrive, for the view *Live*. */

import { Chunk, Moment } from './trace.js';
import { BLANK } from './view.js';
import { listen } from './ask.js';
import { request } from './request.js';

/** Number of events in a chunk, and of chunks in memory. Older events are dropped. */
const CHUNK_EVENTS = 1500;
const CHUNKS_MAX = 2;
/** Maximum number of clients in the diagram. */
const CLIENTS_MAX = 5;
/** Time after which a message that was not received counts as lost, in nanoseconds. */
const FLIGHT_MAX_NS = 5e9;

/** A growing trace, with the interface of `Trace`. */
export class LiveTrace {
  constructor() {
    this.live = true;
    /** @type {any} */
    this.header = {
      protocol: 'raft',
      nodes: [],
      clients: [],
      seed: 0,
      until: 0,
      events: 0,
      hash: 'live',
      script: '',
      marks: [],
      verdict: null,
      counts: null,
    };
    /** @type {Chunk[]} */ this.list = [];
    /** @type {Map<number, any>} */ this.ends = new Map();
    this.offset = 0;
    this.latest = 0;
    /** @type {any} */ this.cluster = null;
    this.state = 'connecting';
    this.keyframe = new Moment();
  }

  /** Subscribes to the server's events. The browser reconnects automatically. */
  connect() {
    const source = listen();
    this.source = source;
    source.addEventListener('hello', (e) => this.#hello(JSON.parse(e.data)));
    source.onmessage = (e) => this.#event(JSON.parse(e.data));
    source.onerror = () => {
      this.state = source.readyState === EventSource.CLOSED ? 'gone' : 'lost';
    };
  }

  close() {
    this.source?.close();
  }

  /** @param {any} cluster */
  #hello(cluster) {
    const fresh = this.state !== 'open';
    this.cluster = cluster;
    this.state = 'open';
    this.header.protocol = cluster.protocol;
    this.header.nodes = cluster.nodes.map((/** @type {any} */ n) => n.name);
    this.offset = performance.now() * 1e6 - cluster.t;
    if (fresh) {
      this.list = [];
      this.ends.clear();
      this.latest = 0;
      this.keyframe = new Moment();
    }
  }

  /** @param {any} e */
  #event(e) {
    if (e.k === 'keyframe') {
      for (const [n, s] of Object.entries(e.states ?? {}))
        this.keyframe.states.set(n, /** @type {any} */ (s));
      for (const [a, b] of e.cuts ?? []) this.keyframe.cuts.add(`${a}>${b}`);
      return;
    }
    if (e.k === 'gap') {
      e.t = this.latest;
    }
    if (e.k === 'process') this.#process(e);
    let chunk = this.list[this.list.length - 1];
    if (!chunk || chunk.events.length >= CHUNK_EVENTS) {
      const start = chunk?.now ?? this.keyframe;
      // Messages to a process that has ended are never received.
      for (const [m, sent] of start.flying) if (sent.t < e.t - FLIGHT_MAX_NS) start.flying.delete(m);
      chunk = new Chunk(chunk ? chunk.to : e.t, start, this.header.nodes);
      this.list.push(chunk);
      this.#evict();
    }
    // Events of several processes can arrive slightly out of order.
    e.t = Math.max(e.t, chunk.to);
    e.i = ++this.header.events;
    // A member only knows that it has no connection. The page also knows that the other process has ended.
    if (e.k === 'send' && e.lost === 'no connection' && this.#down(e.to)) e.lost = 'receiver down';
    if (e.k === 'recv' || e.k === 'drop') this.ends.set(e.m, e);
    if (e.c && !this.header.clients.includes(e.c) && this.header.clients.length < CLIENTS_MAX) {
      this.header.clients.push(e.c);
      this.header.clients.sort();
    }
    chunk.push(e);
    this.latest = e.t;
  }

  /** @param {string} id */
  #down(id) {
    const node = this.cluster?.nodes.find((/** @type {any} */ n) => n.name === id);
    return !!node && !node.pid;
  }

  /** @param {any} e */
  #process(e) {
    const node = this.cluster?.nodes.find((/** @type {any} */ n) => n.name === e.n);
    if (node) {
      node.pid = e.running ? e.pid : null;
      node.stopped = !!e.stopped;
    }
    // A process that has ended or is paused cannot report its state.
    const known = this.list[this.list.length - 1]?.now.states.get(e.n);
    const s = { ...BLANK, ...known, up: e.running, paused: !!e.stopped };
    if (!e.running || !known?.up) Object.assign(s, { role: 'follower', leader: null, deadline: null });
    this.#event({ k: 'state', t: e.t, n: e.n, s });
  }

  #evict() {
    while (this.list.length > CHUNKS_MAX) {
      for (const e of this.list[0].events) if (e.k === 'recv' || e.k === 'drop') this.ends.delete(e.m);
      this.list.shift();
    }
  }

  get start() {
    return this.list[0]?.from ?? 0;
  }
  get until() {
    if (this.state !== 'open') return this.latest;
    return Math.max(this.latest, performance.now() * 1e6 - this.offset);
  }

  /** @param {number} t */
  chunkAt(t) {
    for (let i = this.list.length - 1; i >= 0; i--) if (this.list[i].from <= t) return this.list[i];
    return this.list[0];
  }

  /** @param {number} from @param {number} to */
  between(from, to) {
    return this.list.filter((chunk, i) => chunk.from <= to && (this.list[i + 1]?.from ?? Infinity) >= from);
  }
}

/** Injects a fault into the live cluster. @param {{do:string, node?:string, peer?:string}} action */
export async function act(action) {
  await request('/api/live/act', { body: action });
}
