// @ts-check
/**
 * Reads a run of Raft for its picture: a caption for each event, a label for each message, the requests of
 * clients, and the votes. The reader can do anything in these runs, so every word is computed from the trace.
 */

import { requestsOf } from '../data/requests.js';
import { messageKind, view } from '../data/view.js';
import { list } from '../data/words.js';

/**
 * @typedef {import('../data/trace.js').Trace} Trace @typedef {import('../data/trace.js').TraceEvent} Event
 * @typedef {import('../data/trace.js').NodeState} NodeState
 * @typedef {'heartbeats'|'election'|'commits'} Topic events that a picture shows on request
 * @typedef {import('../drawings/cluster.js').Request} Request
 */

/** Topic of each kind of message that can be shown. @type {Record<string, Topic>} */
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
    this.requests = requestsOf(trace).map(inWords);
    /** Votes that have arrived. @type {{t:number, from:string, to:string, term:number}[]} */ this.votes = [];
    /** Entries that were overwritten. @type {{t:number, node:string, index:number, label:string}[]} */
    this.replaced = [];
    /** @type {Map<string, NodeState>} */ this.states = new Map();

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
    const asked = this.requests
      .filter((one) => one.t === t)
      .map((one) => `Ann asks ${one.node} to ${one.asks}.`);
    const answered = this.requests
      .filter((one) => one.end === t)
      .map((one) => `${one.node} answers “${one.answer}”.`);
    const causes = [...this.#faults(of('fault')), ...asked],
      effects = [...of('state').map((e) => this.#onState(e)), ...answered],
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
    const running = v.nodes.filter((n) => n.up).length;
    return [
      phrase(/^crash (n\d+)/, '% crashes.', '% crash.'),
      phrase(/^restart (n\d+)/, '% restarts from its disk.', '% restart from their disks.'),
      running > 0 && running < v.quorum && phrase(/^(crash|restart)/, 'No majority is running.'),
      phrase(/^isolate (n\d+)/, 'A partition cuts % off.'),
      phrase(/^(cut)/, 'A link fails.', 'Links fail.'),
      phrase(/^(heal)/, 'The network heals.'),
      phrase(/^disk (n\d+) stall/, 'The disk of % is slow.', 'The disks of % are slow.'),
    ];
  }

  /** @param {Event} e */
  #onState({ n, s, t }) {
    /** @type {NodeState} */ const now = s;
    const old = this.states.get(n);
    this.states.set(n, now);
    if (!old?.up || !now.up) return '';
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
    return '';
  }

  /** Labels a message if it is shown, and returns its caption. @param {Event} e @param {Event[]} all */
  #onSend(e, all) {
    const kind = messageKind(e.name, e.detail);
    if (!this.topics.includes(TOPICS[kind])) return '';
    if (kind === 'beat') {
      this.labels.set(e.m, ['heartbeat']);
      return '';
    }
    const to = all.filter((one) => one.from === e.from && one.detail === e.detail).map((one) => one.to),
      [content, caption] = describe(e, list(to));
    if (content) this.labels.set(e.m, [e.name, content]);
    return caption;
  }
}

/**
 * Returns the essential content of a message, and its caption if it deserves one. A message without content
 * is not drawn.
 * @param {Event} e @param {string} to all receivers of equal messages
 */
function describe(e, to) {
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
    default:
      return [];
  }
}

/** @param {import('../data/requests.js').Request} request @returns {Request} */
function inWords({ node, t, end, isRead, isRefused, value }) {
  const result = isRead ? (value ?? '$0') : 'done';
  return {
    node,
    t,
    end,
    asks: isRead ? 'read' : `write ${value}`,
    answer: isRefused ? 'refused' : result,
  };
}

/** @param {Event} message */
function termOf({ detail }) {
  return Number(/term (\d+)/.exec(detail)?.[1]);
}

/** @param {NodeState['log']} some */
function entries(some) {
  return list(some.map(([, , label]) => (label === 'no-op' ? 'a no-op' : label.replace('Ann=', ''))));
}
