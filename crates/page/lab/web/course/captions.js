// @ts-check
/**
 * Reads a run of Raft or of eventual replicas for its picture: a caption for each event, a label for each
 * message, the requests of clients, and the votes. Every word is computed from the trace.
 */

import { messageKind, view } from '../data/view.js';
import { list } from '../data/words.js';

/**
 * @typedef {import('../data/trace.js').Trace} Trace @typedef {import('../data/trace.js').TraceEvent} Event
 * @typedef {import('../data/trace.js').NodeState} NodeState
 * @typedef {'heartbeats'|'election'|'replication'|'commits'} Topic events that a picture shows on request
 * @typedef {import('../drawings/cluster.js').Request} Request
 */

/** Topic of each kind of message. All other kinds belong to replication. @type {Record<string, Topic>} */
const TOPICS = {
  beat: 'heartbeats',
  ask: 'election',
  vote: 'election',
  'pre-ask': 'election',
  'pre-vote': 'election',
};

/** The violations that a picture can show, in plain words. @type {[RegExp, string][]} */
const BROKEN = [
  [/election safety/, 'one term has two leaders'],
  [/completeness/, 'the new leader lacks a committed entry'],
  [/state-machine/, 'two different entries are committed at one index'],
];

export class Narration {
  /** @param {Trace} trace @param {Topic[]} [topics] */
  constructor(trace, topics = []) {
    this.trace = trace;
    this.topics = topics;
    /** @type {import('../shell/player.js').Caption[]} */ this.captions = [];
    /** Name and content of each message that is shown. @type {Map<unknown, string[]>} */
    this.labels = new Map();
    /** @type {Request[]} */ this.requests = [];
    /** Votes that have arrived. @type {{t:number, from:string, to:string, term:number}[]} */ this.votes = [];
    /** Entries that were overwritten. @type {{t:number, node:string, index:number, label:string}[]} */
    this.replaced = [];
    /** @type {Map<string, NodeState>} */ this.states = new Map();
    /** Acknowledged index by follower and term. @type {Map<string, number>} */ this.acks = new Map();

    /** @type {Map<number, Event[]>} */ const moments = new Map();
    for (const e of trace.events()) moments.set(e.t, [...(moments.get(e.t) ?? []), e]);
    for (const [t, events] of moments) this.#onMoment(t, events);
  }

  /** Returns the nodes whose votes a node has, itself first. @param {string} id @param {number} term */
  voters(id, term, t = Infinity) {
    const own = this.votes.filter((vote) => vote.to === id && vote.term === term && vote.t <= t);
    return [...new Set([id, ...own.map((vote) => vote.from)])];
  }

  /** @param {number} t @param {Event[]} events */
  #onMoment(t, events) {
    const of = (/** @type {string} */ kind) => events.filter((e) => e.k === kind);
    for (const { sent } of of('recv'))
      if (sent?.name === 'Vote' && /granted/.test(sent.detail))
        this.votes.push({ t, from: sent.from, to: sent.to, term: termOf(sent) });
    const operations = (/** @type {boolean} */ isRequest) =>
      of('op')
        .filter((e) => (e.phase === 'invoke') === isRequest)
        .map((e) => this.#onOperation(e));
    const causes = [...this.#faults(of('fault')), ...operations(true)],
      effects = [...of('state').map((e) => this.#onState(e)), ...operations(false)],
      sent = of('send').map((e) => this.#onSend(e, of('send')));
    const senders = [...new Set(of('send').map((e) => e.from))],
      firstOfEachSender = senders.map((id) => sent.find((text, i) => text && of('send')[i].from === id));
    // A message gets the caption only if nothing more important happens.
    const sentences = [...causes, ...(effects.some(Boolean) ? effects : firstOfEachSender)].filter(Boolean);
    for (const violation of this.trace.header.verdict.violations) {
      const words = violation.t === t && BROKEN.find(([promise]) => promise.test(violation.promise))?.[1];
      if (words) sentences.splice(effects.some(Boolean) ? 1 : 0, Infinity, `Broken: ${words}.`);
    }
    if (sentences.length) this.captions.push({ t, text: sentences.join(' ') });
  }

  /** @param {Event[]} faults of one moment */
  #faults(faults) {
    if (!faults.length) return [];
    const v = view(this.trace, faults[0].t);
    /** @param {RegExp} line @param {string} one @param {string} [many] */
    const phrase = (line, one, many = one) => {
      const found = faults.flatMap((e) => line.exec(e.text)?.slice(1, 2) ?? []);
      return found.length ? (found.length > 1 ? many : one).replace('%', list(found)) : '';
    };
    // A cut that heals in the same moment only makes a crash silent.
    const isSilentCrash = !v.cuts.size && faults.some((e) => e.text.startsWith('isolate'));
    const running = v.nodes.filter((n) => n.up).length;
    return [
      phrase(/^crash (n\d+)/, '% crashes.', '% crash.'),
      phrase(/^restart (n\d+)/, '% restarts from its disk.', '% restart from their disks.'),
      running > 0 && running < v.quorum && phrase(/^(crash|restart)/, 'No majority is running.'),
      !isSilentCrash && phrase(/^isolate (n\d+)/, 'A partition cuts % off.'),
      phrase(/^(partition)/, 'A partition splits the network.'),
      phrase(/^(cut)/, 'A link fails.', 'Links fail.'),
      !isSilentCrash && phrase(/^(heal)/, 'The network heals.'),
      phrase(/^(delay)/, 'The network delays a message.', 'The network delays messages.'),
      phrase(/^disk (n\d+) stall/, 'The disk of % is slow.', 'The disks of % are slow.'),
    ];
  }

  /** @param {Event} e */
  #onState({ n, s, t }) {
    /** @type {NodeState} */ const now = s;
    const old = this.states.get(n);
    this.states.set(n, now);
    if (!old?.up || !now.up) return '';
    if (now.role === 'replica')
      return now.last > old.last ? `${n} stores ${entries(now.log.slice(-1))}.` : '';
    const lost = old.log.filter(([index, term]) => {
      return index > now.last || now.log.some((entry) => entry[0] === index && entry[1] !== term);
    });
    this.replaced.push(...lost.map(([index, , label]) => ({ t, node: n, index, label })));
    if (lost.length)
      return `${n} takes the log of ${now.leader ?? 'another node'}, and drops ${entries(lost)}.`;
    if (now.role === 'leader' && old.role !== 'leader') {
      const votes = `${this.voters(n, now.epoch).length} of ${this.trace.header.nodes.length} votes`;
      return `${n} has ${votes}, a majority. It leads term ${now.epoch}.`;
    }
    const cause = now.epoch > old.epoch ? `learns of term ${now.epoch}` : 'has lost its majority';
    if (old.role === 'leader' && now.role !== 'leader') return `${n} ${cause}, and steps down.`;
    if (this.topics.includes('election') && now.leader && !old.leader)
      return `${n} hears from the leader ${now.leader}, and follows it.`;
    const committed = now.log.filter(([index]) => index > old.committed && index <= now.committed);
    if (committed.every(([, , label]) => label === 'no-op')) return '';
    if (now.role === 'leader' && this.topics.includes('commits'))
      return `A majority has acknowledged ${entries(committed.slice(-1))}, so ${n} commits it.`;
    if (!this.topics.includes('replication')) return '';
    return `${n} learns that the log is committed up to entry ${now.committed}.`;
  }

  /** @param {Event} e */
  #onOperation({ o, t, phase, f, key, value, node }) {
    if (phase === 'invoke') {
      const asks = f === 'get' || value === 'read' ? `read ${key || 'x'}` : `write ${key || 'x'} = ${value}`;
      this.requests.push({ id: o, node, t, asks, end: Infinity, answer: '' });
      return `A client asks ${node} to ${asks}.`;
    }
    const request = this.requests.find((one) => one.id === o);
    if (!request || phase === 'unknown') return '';
    // Eventual replicas answer with a sentence that ends in the value.
    const read = /\d+$/.exec(value ?? '')?.[0],
      result = request.asks.startsWith('write') ? 'done' : read ? `${key || 'x'} = ${read}` : 'no value';
    Object.assign(request, { end: t, answer: phase === 'ok' ? result : 'refused' });
    return `${request.node} answers “${request.answer}”.`;
  }

  /** Labels a message if it is shown, and returns its caption. @param {Event} e @param {Event[]} all */
  #onSend(e, all) {
    const kind = messageKind(e.name, e.detail);
    if (!this.topics.includes(TOPICS[kind] ?? 'replication')) return '';
    if (kind === 'ack' && !/rejected/.test(e.detail)) {
      const follower = `${e.from}/${termOf(e)}`,
        index = matchOf(e);
      // The answer to a heartbeat acknowledges nothing new.
      if (index <= (this.acks.get(follower) ?? 0)) return '';
      this.acks.set(follower, index);
    }
    if (kind === 'beat') {
      this.labels.set(e.m, ['heartbeat']);
      return '';
    }
    const to = all.filter((one) => one.from === e.from && one.detail === e.detail).map((one) => one.to),
      [content, caption] = describe(e, list(to), this.states.get(e.from)?.log ?? []);
    if (content) this.labels.set(e.m, [e.name.replace('AppendEntriesReply', 'Reply'), content]);
    return caption;
  }
}

/**
 * Returns the essential content of a message, and its caption if it deserves one. A message without content
 * is not drawn.
 * @param {Event} e @param {string} to all receivers of equal messages @param {NodeState['log']} log
 */
function describe(e, to, log) {
  const { from, detail } = e,
    term = `term ${termOf(e)}`,
    isGranted = /granted/.test(detail);
  switch (e.name) {
    case 'RequestPreVote':
      return ['', `The election timeout of ${from} expires.`];
    case 'RequestVote':
      return [term, `${from} starts ${term}, votes for itself, and asks for votes.`];
    case 'Vote':
      return isGranted
        ? [`for ${to}`, `${from} votes for ${to} in ${term}.`]
        : ['no', `${from} refuses to vote for ${to}.`];
    case 'AppendEntries': {
      const [after, count] = /after (\d+)@\d+, (\d+)/.exec(detail)?.slice(1).map(Number) ?? [],
        sent = log.filter(([index]) => index > after && index <= after + count),
        content = sent.length > 2 ? `${count} entries` : sent.map((entry) => entry[2]).join(', ');
      return [content, e.lost ? '' : `${from} sends ${entries(sent)} to ${to}.`];
    }
    case 'AppendEntriesReply': {
      const index = matchOf(e);
      if (!index) return ['no match', `${from} refuses: it lacks the entry before the new ones.`];
      return [`I have entry ${index}`, `${from} acknowledges the log up to entry ${index}.`];
    }
    case 'Forward':
      return ['a client’s write', `${from} forwards a client’s write to ${to}.`];
    case 'Updates':
      return [entries(log.slice(-1))];
    default:
      return [];
  }
}

/** Returns the index that a reply acknowledges, or 0. @param {Event} reply */
function matchOf({ detail }) {
  return Number(/matched up to (\d+)/.exec(detail)?.[1] ?? 0);
}

/** @param {Event} message */
function termOf({ detail }) {
  return Number(/term (\d+)/.exec(detail)?.[1]);
}

/** @param {NodeState['log']} some */
function entries(some) {
  return list(some.map(([, , label]) => (label === 'no-op' ? 'a no-op' : label.replace('=', ' = '))));
}
