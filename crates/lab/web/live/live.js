// @ts-check
/** The live cluster: its events as they arrive, and the panel with its processes. */

import { Chunk, Moment } from '../data/trace.js';
import { BLANK } from '../data/view.js';
import { h, update } from '../shell/dom.js';
import { installation, listen } from '../data/ask.js';
import { request } from '../data/request.js';
import { epochNumber, epochWord } from '../data/words.js';
import { Repairs, repairList } from './repairs.js';

/** Number of events in a chunk, and of chunks in memory. Older events are dropped. */
const CHUNK_EVENTS = 1500;
const CHUNKS_MAX = 40;
const MARKS_MAX = 400;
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
    this.chunks = { size: 0 };
    /** @type {Map<number, any>} */ this.ends = new Map();
    this.repairs = new Repairs();
    this.offset = 0;
    this.latest = 0;
    /** @type {any} */ this.cluster = null;
    this.state = 'connecting';
    this.onload = () => {};
    this.onchange = () => {};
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
      this.onchange();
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
      this.header.marks = [];
      this.repairs = new Repairs();
      this.keyframe = new Moment();
    }
    this.onchange();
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
    // The members at both ends of a link report its fault too.
    if (e.k === 'fault' && !e.cuts) e.echo = true;
    this.#mark(e, chunk);
    if (this.repairs.record(e)) this.onchange();
    if (e.k === 'recv' || e.k === 'drop') this.ends.set(e.m, e);
    if (e.c && !this.header.clients.includes(e.c) && this.header.clients.length < CLIENTS_MAX) {
      this.header.clients.push(e.c);
      this.header.clients.sort();
    }
    chunk.push(e);
    this.latest = e.t;
    this.chunks.size = this.list.length;
    this.onload();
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
    this.onchange();
    // A process that has ended or is paused cannot report its state.
    const known = this.list[this.list.length - 1]?.now.states.get(e.n);
    const s = { ...BLANK, ...known, up: e.running, paused: !!e.stopped };
    if (!e.running || !known?.up) Object.assign(s, { role: 'follower', leader: null, deadline: null });
    this.#event({ k: 'state', t: e.t, n: e.n, s });
  }

  /** @param {any} e @param {Chunk} chunk */
  #mark(e, chunk) {
    const add = (/** @type {string} */ label, /** @type {string} */ kind) => {
      this.header.marks.push({ t: e.t, label, kind });
      if (this.header.marks.length > MARKS_MAX) this.header.marks.shift();
    };
    if (e.k === 'state' && e.s.role === 'leader' && e.s.up) {
      const before = chunk.now.states.get(e.n);
      if (before?.role !== 'leader' || before.epoch !== e.s.epoch)
        add(`${e.n} leads ${epochWord(this.header.protocol)} ${epochNumber(e.s.epoch)}`, 'leader');
    } else if (e.k === 'fault' && !e.echo) add(e.text ?? e.what, e.what);
    else if (e.k === 'disk' && e.op === 'rot') add(`a bit flips on the disk of ${e.n}`, 'fault');
    else if (e.k === 'disk' && e.op === 'damaged') add(`${e.n} finds damage`, 'fault');
    else if (e.k === 'disk' && e.op === 'repaired') add(`${e.n} has repaired its state`, 'snapshot');
    else if (e.k === 'violation') add(e.promise, 'violation');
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

  async ensure() {}
}

/** Injects a fault into the live cluster. @param {{do:string, node?:string, peer?:string}} action */
export async function act(action) {
  await request('/api/live/act', { body: action });
}

/** Actions on a process: the label and the explanation. @type {Record<string, [string, string]>} */
const VERBS = {
  kill: ['Kill', 'SIGKILL: the process ends at once'],
  stop: ['Pause', 'SIGSTOP: the process stops and does not notice that time passes'],
  cont: ['Resume', 'SIGCONT: the process continues'],
  start: ['Start', 'starts the process again, with the data on its disk'],
  'flip-bit': ['Flip a bit', 'changes one bit in a state file: the member finds and repairs the damage'],
};

/**
 * @typedef {{name:string, client:string, peer:string, data:string, pid:number|null, stopped:boolean}} Process
 */
/** @typedef {(action:{do:string, node?:string}) => void} Does */

/**
 * Draws the panel next to the live cluster. @param {HTMLElement} box @param {LiveTrace} live
 * @param {Does} does
 */
export function drawLive(box, live, does) {
  const { cluster } = live;
  if (!cluster) {
    update(box, ...withoutCluster(live.state === 'gone'));
    return;
  }
  /** @type {Process[]} */ const nodes = cluster.nodes;
  const can = (/** @type {string} */ verb) => cluster.actions.includes(verb),
    title = `Live, ${cluster.protocol}, ${nodes.length} ${nodes.length === 1 ? 'process' : 'processes'}`;
  update(
    box,
    h('p', { class: 'eyebrow', text: title }),
    h('h1', { text: 'A cluster of real processes' }),
    connection(live.state === 'open'),
    h('div', { class: 'processes' }, ...nodes.map((node) => processCard(node, live.repairs, can, does))),
    h('div', { class: 'verb-list', key: 'verbs' }, ...clusterVerbs(can, does)),
    writing(nodes),
    limits(can, cluster.note),
  );
}

/** @param {boolean} isGone true if the server has no live cluster */
function withoutCluster(isGone) {
  const command = h('code', { text: 'synod demo' }),
    start = h(
      'p',
      { class: 'start-cluster' },
      'To start three processes on this machine, run ',
      command,
      ' and open the address that it prints.',
    );
  return [
    h('p', { class: 'eyebrow', text: 'Live' }),
    h('h1', { text: isGone ? 'There is no live cluster' : 'Connecting to the cluster…' }),
    isGone && start,
    installation && h('p', {}, h('a', { href: installation, text: 'How to install Synod' })),
  ];
}

/** @param {boolean} isOpen */
function connection(isOpen) {
  if (isOpen)
    return h('p', {
      key: 'open',
      text:
        'These processes run on this machine and store their data on disk. Click a node to kill its ' +
        'process. Click it again to start the process with the same data.',
    });
  const text =
    'The connection to the laboratory is lost, so this view is outdated. The page tries to reconnect.';
  return h('p', { class: 'warning', key: 'lost', role: 'alert', text });
}

/**
 * @param {Process} node @param {Repairs} repairs @param {(verb:string) => boolean} can @param {Does} does
 */
function processCard({ name, client, peer, data, pid, stopped }, repairs, can, does) {
  const isRunning = pid !== null && pid !== undefined,
    verbs = !isRunning ? ['start'] : stopped ? ['cont', 'kill'] : ['kill', 'stop', 'flip-bit'],
    address = {
      text: client.replace(/^https?:\/\//, ''),
      title: `clients: ${client}\npeers: ${peer}\ndata: ${data}`,
    };
  const buttons = verbs.filter(can).map((verb) => {
    const [text, title] = VERBS[verb],
      label = { title, 'data-do': verb, 'aria-label': `${text} ${name}`, text },
      onclick = () => does({ do: verb, node: name });
    return h('button', { type: 'button', class: 'verb', key: verb, ...label, onclick });
  });
  const state = isRunning ? `${stopped ? 'paused, ' : ''}pid ${pid}` : 'not running';
  return h(
    'article',
    { class: 'process', key: name, 'data-process': name, 'data-pid': pid ?? '' },
    h('h3', {}, name, h('code', address), h('span', { class: 'pid', text: state })),
    h('div', { class: 'process-verbs' }, ...buttons),
    repairList(repairs.latest(name)),
  );
}

/** Actions on the whole cluster. @param {(verb:string) => boolean} can @param {Does} does */
function clusterVerbs(can, does) {
  const button = (/** @type {string} */ verb, /** @type {string} */ text) =>
    h('button', {
      type: 'button',
      class: 'verb',
      key: verb,
      text,
      'data-do': verb,
      onclick: () => does({ do: verb }),
    });
  const link = {
    class: 'verb link',
    href: '#verdicts&live',
    'data-verdicts': '',
    text: 'Check their answers',
  };
  return [
    can('cut') && button('heal', 'Heal all links'),
    can('ask') && button('ask', 'Run three test clients for 10 s'),
    can('ask') && h('a', link),
  ];
}

/** @param {Process[]} nodes */
function writing(nodes) {
  const endpoints = nodes.map((node) => node.client).join(','),
    text = `etcdctl --endpoints=${endpoints} \\\n  put greeting hello`;
  const command = h('pre', {}, h('code', { text }));
  return h(
    'details',
    { class: 'try', key: 'write' },
    h('summary', { text: 'Write from a terminal' }),
    command,
  );
}

/** @param {(verb:string) => boolean} can @param {string|undefined} note */
function limits(can, note) {
  const canCut = can('cut'),
    here = `Here you can kill, start and pause processes${canCut ? ', and cut links' : ''}.`,
    off = note ?? 'Links can only be cut if the members run with fault injection.',
    simulated =
      'Only the simulator has all faults of disks, clocks and single messages, and can go back in time.';
  return h(
    'details',
    { class: 'try', key: 'limits', open: true },
    h('summary', { text: 'Available faults' }),
    h('p', { text: here }),
    can('flip-bit') && h('p', { text: 'You can also flip a bit on a member’s disk, and watch the repair.' }),
    !canCut && h('p', { text: off }),
    h('p', { text: simulated }),
  );
}
