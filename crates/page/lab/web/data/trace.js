// @ts-check
/**
 * Traces in the browser: a header, and the windows of events that were fetched so far.
 *
 * A window ("chunk") starts with a keyframe, so it can be drawn without its predecessors. Within a
 * chunk, a checkpoint every few events makes any moment cheap to find.
 *
 * @typedef {{up:boolean, paused:boolean, role:string, epoch:number, voted:string|null, leader:string|null,
 * base?:number, members?:[string,string][], last:number, lastEpoch:number, durable:number, committed:number,
 * applied:number,
 * everCommitted?:number, deadline:number|null, deadlineFrom:number|null, log:[number,number,string][],
 * fields:[string,string][]}}
 * NodeState
 * @typedef {{i:number, t:number, k:string, [more:string]:any}} TraceEvent
 * @typedef {{t:number, label:string, kind:string}} Mark
 * @typedef {{protocol:string, nodes:string[], clients:string[], seed:number, until:number, events:number,
 *   hash:string, script:string, marks:Mark[], verdict:any, counts:any}} Header
 * @typedef {{n:string, t:number, role:string, epoch:number, up:boolean, paused:boolean}} Segment
 */

import { request } from './request.js';

/** Version of the trace format. */
export const FORMAT = 1;

/** Approximate number of events in a window. */
const CHUNK_EVENTS = 4000;
/** Maximum number of windows in memory. The one farthest from the cursor is dropped first. */
const CHUNKS_MAX = 48;
/** Number of events between two checkpoints of a chunk. */
const CHECKPOINT_EVERY = 96;
/** Interval in milliseconds at which the progress of a simulation is requested. */
const PROGRESS_MS = 500;

/** State of the cluster at one moment. */
export class Moment {
  constructor() {
    /** @type {Map<string, NodeState>} */ this.states = new Map();
    /** @type {Map<number, TraceEvent>} */ this.flying = new Map();
    /** @type {Map<string, TraceEvent>} */ this.ops = new Map();
    /** Start of each node's current disk sync. @type {Map<string, number>} */ this.syncing = new Map();
    /** Cut links, such as `n1>n2`. @type {Set<string>} */ this.cuts = new Set();
  }

  clone() {
    const copy = new Moment();
    copy.states = new Map(this.states);
    copy.flying = new Map(this.flying);
    copy.ops = new Map(this.ops);
    copy.syncing = new Map(this.syncing);
    copy.cuts = new Set(this.cuts);
    return copy;
  }

  /** @param {TraceEvent} e @param {string[]} nodes */
  apply(e, nodes) {
    switch (e.k) {
      case 'state':
        this.states.set(e.n, e.s);
        if (!e.s.up) this.syncing.delete(e.n);
        break;
      // A message that is lost when it is sent is never in flight.
      case 'send':
        if (!e.lost) this.flying.set(e.m, e);
        break;
      case 'recv':
      case 'drop':
        this.flying.delete(e.m);
        break;
      case 'disk':
        if (e.op === 'sync-begin') this.syncing.set(e.n, e.t);
        else if (e.op === 'sync-end') this.syncing.delete(e.n);
        break;
      case 'op':
        if (e.phase === 'invoke') this.ops.set(`${e.c}/${e.o}`, e);
        else if (e.phase !== 'unknown') this.ops.delete(`${e.c}/${e.o}`);
        break;
      case 'fault':
        applyCuts(this.cuts, e, nodes);
        break;
    }
  }
}

/**
 * Updates the cut links after a fault. The simulator lists them in the event; a live cluster only reports the
 * fault.
 * @param {Set<string>} cuts @param {TraceEvent} e @param {string[]} nodes
 */
function applyCuts(cuts, e, nodes) {
  if (e.cuts) {
    cuts.clear();
    for (const [a, b] of e.cuts) cuts.add(`${a}>${b}`);
    return;
  }
  const both = (/** @type {string} */ a, /** @type {string} */ b, cut = true) => {
    for (const key of [`${a}>${b}`, `${b}>${a}`]) cut ? cuts.add(key) : cuts.delete(key);
  };
  if (e.what === 'cut' && e.a && e.b) {
    if (/->/.test(e.text ?? '')) cuts.add(`${e.a}>${e.b}`);
    else both(e.a, e.b);
  } else if (e.what === 'heal' && e.a && e.b) {
    if (/->/.test(e.text ?? '')) cuts.delete(`${e.a}>${e.b}`);
    else both(e.a, e.b, false);
  } else if (e.what === 'delay') return;
  else if (e.what === 'heal-all' || e.what === 'heal') cuts.clear();
  else if (e.what === 'isolate' && e.a) nodes.forEach((n) => n !== e.a && both(e.a, n));
  else if (e.what === 'partition') {
    const groups = (e.text ?? '')
      .replace(/^partition/, '')
      .split('|')
      .map((/** @type {string} */ g) => g.trim().split(/\s+/));
    const side = new Map(
      groups.flatMap((/** @type {string[]} */ g, /** @type {number} */ i) => g.map((n) => [n, i])),
    );
    for (const a of nodes) for (const b of nodes) if (a < b && side.get(a) !== side.get(b)) both(a, b);
  }
}

/** One window of events. In a live run it can grow. */
export class Chunk {
  /** @param {number} from @param {Moment} start @param {string[]} nodes */
  constructor(from, start, nodes) {
    this.from = from;
    this.to = from;
    this.nodes = nodes;
    /** @type {TraceEvent[]} */ this.events = [];
    this.checkpoints = [start.clone()];
    this.now = start.clone();
    /** Changes of each node's line in the diagram. @type {Segment[]} */ this.segments = [];
    /** Messages in flight during this chunk. @type {TraceEvent[]} */ this.sends = [...start.flying.values()];
    /** @type {TraceEvent[]} */ this.marks = [];
    /** The state events in which a node has just voted. @type {TraceEvent[]} */ this.votes = [];
    /** @type {TraceEvent[]} */ this.ops = [...start.ops.values()];
    /** @type {Map<string, string>} */ this.drawn = new Map();
    for (const [n, s] of start.states) this.#segment(n, from, s);
  }

  /** @param {string} n @param {number} t @param {NodeState} s */
  #segment(n, t, s) {
    const looks = `${s.role}/${s.epoch}/${s.up}/${s.paused}`;
    if (this.drawn.get(n) === looks) return;
    this.drawn.set(n, looks);
    this.segments.push({ n, t, role: s.role, epoch: s.epoch, up: s.up, paused: s.paused });
  }

  /** @param {TraceEvent} e */
  push(e) {
    if (this.events.length && this.events.length % CHECKPOINT_EVERY === 0)
      this.checkpoints.push(this.now.clone());
    const before = e.k === 'state' ? this.now.states.get(e.n) : undefined;
    if (e.k === 'recv' || e.k === 'drop') {
      e.sent = this.now.flying.get(e.m);
      e.to ??= e.sent?.to;
    }
    this.now.apply(e, this.nodes);
    this.events.push(e);
    this.to = Math.max(this.to, e.t);
    switch (e.k) {
      case 'state':
        this.#segment(e.n, e.t, e.s);
        // A crash makes a node forget what is committed, but the entries on its disk stay committed.
        e.s.everCommitted = Math.max(e.s.committed, Math.min(before?.everCommitted ?? 0, e.s.durable));
        if (e.s.voted && e.s.up && (e.s.voted !== before?.voted || e.s.epoch !== before?.epoch)) {
          this.marks.push({ ...e, k: 'vote' });
          this.votes.push(e);
        }
        // Most timers only end a batch. An expired election timeout makes a candidate.
        if (e.s.role === 'candidate' && before?.role !== 'candidate') this.marks.push({ ...e, k: 'stand' });
        break;
      case 'send':
        this.sends.push(e);
        break;
      case 'op':
        this.ops.push(e);
        break;
      case 'commit':
      case 'fault':
      case 'violation':
        this.marks.push(e);
        break;
      case 'disk':
        if (!/^(write|read|sync-.*)$/.test(e.op)) this.marks.push(e);
        break;
    }
  }

  /** Returns the index of the first event after `t`. @param {number} t */
  after(t) {
    let low = 0,
      high = this.events.length;
    while (low < high) {
      const mid = (low + high) >> 1;
      if (this.events[mid].t <= t) low = mid + 1;
      else high = mid;
    }
    return low;
  }

  /** Returns the state at `t`, including the events at `t`. @param {number} t */
  moment(t) {
    const position = this.after(t);
    const checkpoint = Math.min(Math.floor(position / CHECKPOINT_EVERY), this.checkpoints.length - 1);
    const moment = this.checkpoints[checkpoint].clone();
    for (let i = checkpoint * CHECKPOINT_EVERY; i < position; i++) moment.apply(this.events[i], this.nodes);
    return moment;
  }
}

/** A simulated run. */
export class Trace {
  /** @param {Header} header */
  constructor(header) {
    this.header = header;
    this.live = false;
    /** @type {Map<number, Chunk>} */ this.chunks = new Map();
    /** Chunks that are being fetched. @type {Map<number, Promise<void>>} */ this.coming = new Map();
    /** The arrival or loss of each message. @type {Map<number, {t:number, k:string, why?:string}>} */
    this.ends = new Map();
    this.count = Math.max(1, Math.ceil(header.events / CHUNK_EVENTS));
    this.width = Math.ceil((header.until + 1) / this.count);
    /** Called after a chunk has arrived. */ this.onload = () => {};
  }

  get until() {
    return this.header.until;
  }
  get start() {
    return 0;
  }

  /**
   * Runs a script on the server.
   * @param {string} script @param {{signal?:AbortSignal, progress?:(share:number) => void}} [options]
   */
  static async run(script, { signal, progress } = {}) {
    const poll = () =>
      request('/api/run/progress', { body: script, signal })
        .then((percent) => percent !== null && progress?.(percent / 100))
        .catch(() => {});
    const timer = progress ? setInterval(poll, PROGRESS_MS) : undefined;
    try {
      return new Trace(await request('/api/run', { body: script, signal }));
    } finally {
      clearInterval(timer);
    }
  }

  /** Runs a short script, and fetches all its events. @param {string} script */
  static async whole(script) {
    const trace = await Trace.run(script);
    await trace.ensure(0, trace.until);
    return trace;
  }

  /**
   * Opens the run that an exported page contains.
   * @param {{header:Header, events:TraceEvent[]}} embedded
   */
  static embedded({ header, events }) {
    const trace = new Trace(header);
    let next = 0,
      moment = new Moment();
    for (let n = 0; n < trace.count; n++) {
      const chunk = new Chunk(n * trace.width, moment, header.nodes);
      chunk.to = n + 1 === trace.count ? header.until + 1 : chunk.from + trace.width;
      for (; next < events.length && (events[next].t < chunk.to || n + 1 === trace.count); next++)
        trace.#take(chunk, events[next]);
      trace.chunks.set(n, chunk);
      moment = chunk.now;
    }
    return trace;
  }

  /** @param {number} t */
  #number(t) {
    return Math.min(this.count - 1, Math.max(0, Math.floor(t / this.width)));
  }

  /** Returns the chunk that contains `t`, if it was fetched. @param {number} t */
  chunkAt(t) {
    return this.chunks.get(this.#number(t));
  }

  /** Returns the fetched chunks between two moments, in order. @param {number} from @param {number} to */
  between(from, to) {
    const found = [];
    for (let n = this.#number(from); n <= this.#number(to); n++) {
      const chunk = this.chunks.get(n);
      if (chunk) found.push(chunk);
    }
    return found;
  }

  /** Returns all fetched events, in order. */
  events() {
    return this.between(0, this.until).flatMap((chunk) => chunk.events);
  }

  /** Fetches the missing chunks between two moments. @param {number} from @param {number} to */
  async ensure(from, to) {
    const wanted = [];
    for (let n = this.#number(from); n <= this.#number(to); n++)
      if (!this.chunks.has(n)) wanted.push(this.#fetch(n));
    await Promise.all(wanted);
  }

  /** @param {number} n */
  #fetch(n) {
    let coming = this.coming.get(n);
    if (!coming) {
      coming = this.#load(n).finally(() => this.coming.delete(n));
      this.coming.set(n, coming);
    }
    return coming;
  }

  /** @param {number} n */
  async #load(n) {
    const from = n * this.width,
      to = n + 1 === this.count ? this.header.until + 1 : from + this.width;
    /** @type {Chunk|undefined} */ let chunk;
    for (let at = from; at < to;) {
      const url = `/api/events?run=${encodeURIComponent(this.header.hash)}&from=${at}&to=${to}`;
      const window = await request(url).catch(async (error) => {
        if (error.status !== 404 || !this.header.script) throw error;
        // The server has dropped this run from its cache. The same script gives the same run.
        await Trace.run(this.header.script);
        return request(url);
      });
      chunk ??= new Chunk(from, momentOf(window.keyframe), this.header.nodes);
      for (const e of window.events) this.#take(chunk, e);
      at = window.to > at ? window.to : to;
    }
    if (!chunk) return;
    chunk.to = to;
    this.chunks.set(n, chunk);
    this.#evict(n);
    this.onload();
  }

  /** @param {Chunk} chunk @param {TraceEvent} e */
  #take(chunk, e) {
    if (e.k === 'recv' || e.k === 'drop') this.ends.set(e.m, e);
    chunk.push(e);
  }

  /** @param {number} near */
  #evict(near) {
    while (this.chunks.size > CHUNKS_MAX) {
      let farthest = near;
      for (const n of this.chunks.keys()) if (Math.abs(n - near) > Math.abs(farthest - near)) farthest = n;
      for (const e of this.chunks.get(farthest)?.events ?? [])
        if (e.k === 'recv' || e.k === 'drop') this.ends.delete(e.m);
      this.chunks.delete(farthest);
    }
  }
}

/** @param {any} keyframe */
export function momentOf(keyframe) {
  const moment = new Moment();
  for (const [n, s] of Object.entries(keyframe.states ?? {}))
    moment.states.set(n, /** @type {NodeState} */ (s));
  for (const e of keyframe.flying ?? []) moment.flying.set(e.m, e);
  for (const e of keyframe.ops ?? []) moment.ops.set(`${e.c}/${e.o}`, e);
  for (const [a, b] of keyframe.cuts ?? []) moment.cuts.add(`${a}>${b}`);
  return moment;
}
