// @ts-check
/**
 * One leader crash in several protocols, enlarged to the election: the messages between the two remaining
 * nodes, in their order. One of these nodes lacks a committed write, which shows how the protocols differ.
 */

import { aboutProtocol } from '../data/protocols.js';
import { simAddress, withProtocol } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { roleWord, sentence } from '../data/words.js';
import { inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/** @typedef {import('../data/trace.js').TraceEvent} Send */
/**
 * A part of an election. `says` gets its first message. `key` marks the part that the other protocols lack.
 * With `candidate`, it has only the messages of that node's campaign.
 * @typedef {{names:string, title:string, says:(first:Send) => string, key?:string,
 *   candidate?:string}} Part
 * @typedef {{part:Part, sends:Send[]}} Exchange
 * @typedef {ReturnType<typeof electionOf>} Election
 */

const WRITE = 'x=1';
const CRASH_NS = 2.1e9;
const SURVIVORS = ['n2', 'n3'];
/** n2 misses the write. The clock of n3 is slow, so that two candidates do not compete. */
const SCRIPT = `synod-script 1
protocol raft
nodes 3
seed 2
for 2650ms
transport datagrams
latency 20ms
disk 2ms
election 400ms
heartbeat 120ms
at 2s cut n1 n2
at 2s put x 1 on n1
at 2.1s clock n3 rate 0.5
at 2.1s crash n1
`;
/**
 * Makes Raft's n2 ask for real votes, as it would in the paper. A leadership transfer lets it skip the
 * pre-vote, and its slow disk holds the request back until after the crash.
 */
const WITHOUT_PRE_VOTE = `at 1500ms disk n2 stall 700ms
at 1500ms clock n2 rate 0.1
at 1500ms transfer n2
at 1521ms cut n1 n2
`;

/** @type {Part} */
const VOTE = {
  names: 'RequestVote Vote',
  title: 'elected',
  says: (e) => `${e.from}’s log is up to date, so ${e.to} votes for it.`,
};

/** @type {Part[]} */
const EXTENDED_RAFT = [
  {
    names: 'RequestPreVote PreVote',
    title: 'pre-vote',
    says: (e) => `${e.from} asks whether it could win, without raising its term.`,
  },
  { names: 'LogAhead', title: 'log too old', says: (e) => `${e.from} says no, because its log is ahead.` },
  {
    names: 'FetchLog FetchedLog',
    title: 'catch up',
    key: 'Fetch the missing entries, then ask again',
    says: (e) => `${e.from} fetches the entry that it lacks.`,
  },
  VOTE,
];

/**
 * Messages without a part, such as heartbeats and pre-votes, are not drawn.
 * @type {Record<string, Part[]>}
 */
const PARTS = {
  raft: [
    {
      names: 'RequestVote Vote',
      candidate: 'n2',
      title: 'log too old',
      key: 'No vote for a node with an older log',
      says: (e) => `${e.from} asks first, but ${e.to} refuses because its own log is ahead.`,
    },
    VOTE,
  ],
  'multi-paxos': [
    {
      names: 'Prepare Promise',
      title: 'phase 1',
      key: 'Any node can win; promises fill its log',
      says: (e) => `${e.to} promises, and its promise contains the values that ${e.from} lacks.`,
    },
  ],
  zab: [
    { names: 'Notification', title: 'election', says: () => 'the nodes vote for the newest history.' },
    {
      names: 'FollowerInfo LeaderInfo AckEpoch',
      title: 'discovery',
      says: (e) => `${e.to} proposes a new epoch, and ${e.from} promises to ignore older ones.`,
    },
    {
      names: 'Diff Propose NewLeader Ack',
      title: 'synchronisation',
      key: 'Equal logs before the first new write',
      says: (e) => `${e.from} copies its history to ${e.to}. It leads only after the acknowledgement.`,
    },
  ],
  viewstamped: [
    {
      names: 'StartViewChange DoViewChange',
      title: 'view change',
      key: 'The view number names the primary',
      says: (e) => `${e.detail} belongs to ${e.from}, whatever its log. ${e.to} reports its own log.`,
    },
    {
      names: 'GetState NewState',
      title: 'take the best log',
      says: (e) => `${e.from} takes the better log.`,
    },
  ],
};

/**
 * Runs the crash with these protocols.
 * @param {string[]} protocols @param {boolean} [isExtended] with Synod's additions to Raft
 */
export async function elections(protocols, isExtended = false) {
  const run = async (/** @type {string} */ id) => {
    const script = withProtocol(SCRIPT, id) + (id === 'raft' && !isExtended ? WITHOUT_PRE_VOTE : '');
    return electionOf(await Trace.whole(script), isExtended ? EXTENDED_RAFT : PARTS[id]);
  };
  const runs = await Promise.all(protocols.map(run)),
    exchanges = runs.flatMap((run) => run.exchanges);
  const texts = [
    `The leader n1 has committed ${WRITE}. ${runs[0].lagging} has not received it.`,
    'n1 crashes. The two other nodes are still a majority.',
    ...runs.flatMap((run) => run.exchanges.map(({ part, sends }) => `${run.name}: ${part.says(sends[0])}`)),
    runs.every((run) => run.isKept) ? `The new leader has ${WRITE}: nothing is lost.` : `${WRITE} is lost.`,
  ];
  const draw = (/** @type {number} */ step) => {
    const shown = exchanges.slice(0, Math.max(0, step - 1)),
      columns = runs.map((run) => column(run, shown, step > 0));
    return h('div', { class: 'elections', 'data-columns': runs.length }, ...columns);
  };
  return { ...inSteps(texts, draw), pause: 0, lab: runs[0].lab, runs };
}

/** @param {Trace} trace @param {Part[]} parts */
function electionOf(trace, parts) {
  const { protocol } = trace.header,
    events = trace.events().filter((e) => e.t > CRASH_NS),
    won = events.find((e) => e.k === 'state' && e.s.role === 'leader');
  if (!won) throw new Error(`${protocol} has elected no leader in this run.`);
  const has = (/** @type {string} */ id, /** @type {number} */ t) =>
      !!view(trace, t)
        .byId.get(id)
        ?.log.some((entry) => entry[2] === WRITE),
    lagging = SURVIVORS.find((id) => !has(id, CRASH_NS)),
    arrival = (/** @type {Send} */ e) => trace.ends.get(e.m)?.t ?? Infinity,
    sends = events.filter((e) => e.k === 'send' && SURVIVORS.includes(e.to) && arrival(e) <= won.t);
  /** @type {Exchange[]} */ const exchanges = [];
  for (const e of sends) {
    const asking = e.name === 'Vote' ? e.to : e.from,
      part = parts.find(
        ({ names, candidate = asking }) => names.split(' ').includes(e.name) && candidate === asking,
      );
    if (!part) continue;
    if (exchanges.at(-1)?.part !== part) exchanges.push({ part, sends: [] });
    const exchange = exchanges[exchanges.length - 1],
      last = exchange.sends.at(-1);
    // Repetitions of a message are drawn once.
    if (last?.name !== e.name || last?.from !== e.from) exchange.sends.push(e);
  }
  return {
    protocol,
    name: aboutProtocol(protocol)?.name ?? protocol,
    lab: simAddress({ script: trace.header.script, t: CRASH_NS }),
    exchanges,
    has,
    lagging,
    carrier: sends.find((e) => e.to === lagging && /\b1 (entr|value)/.test(e.detail)),
    winner: String(won.n),
    wonAt: won.t,
    isKept: has(won.n, won.t),
  };
}

/** @param {Election} run @param {Exchange[]} shown of all protocols @param {boolean} hasCrashed */
function column(run, shown, hasCrashed) {
  const own = run.exchanges.filter((one) => shown.includes(one)),
    isOver = own.length === run.exchanges.length,
    role = roleWord('leader', run.protocol);
  const nodes = (/** @type {number} */ t, /** @type {string} */ leader) =>
    h('div', { class: 'election-nodes' }, ...SURVIVORS.map((id) => node(id, run.has(id, t), id === leader)));
  return h(
    'div',
    { class: 'election', 'data-election': run.protocol, 'data-short': run.exchanges.length < 3 },
    h('a', {
      class: 'election-name',
      href: run.lab,
      title: 'Open this run in the lab',
      text: run.name.replace(' Replication', ''),
    }),
    h(
      'p',
      { class: 'election-old', 'data-crashed': hasCrashed },
      hasCrashed ? '× n1 crashes' : `n1 is ${role}`,
    ),
    nodes(CRASH_NS, ''),
    h('div', { class: 'election-lines' }, ...own.map((one) => exchangeOf(one, run.carrier))),
    h(
      'div',
      { class: 'election-end', 'data-over': isOver },
      nodes(run.wonAt, run.winner),
      h('p', {}, `${run.winner} is ${role}`),
      h('p', { class: 'election-key', text: run.exchanges.find(({ part }) => part.key)?.part.key }),
    ),
  );
}

/** @param {string} id @param {boolean} hasWrite @param {boolean} isLeader */
function node(id, hasWrite, isLeader) {
  const entry = h('span', {
    class: hasWrite ? 'value-tag' : 'value-tag absent',
    text: hasWrite ? WRITE : '–',
  });
  return h('p', {}, h('b', { 'data-leads': isLeader, text: id }), entry);
}

/** @param {Exchange} exchange @param {Send|undefined} carrier the message that contains the write */
function exchangeOf({ part, sends }, carrier) {
  const arrows = sends.map((e) =>
    h(
      'p',
      { class: e.from === SURVIVORS[0] ? 'arrow' : 'arrow left', title: `${e.from} to ${e.to}: ${e.detail}` },
      /\brefused\b/.test(e.detail) ? 'refused' : e.name,
      h('span', { class: 'election-detail', text: ` ${contentOf(e)}` }),
      e === carrier && h('span', { class: 'value-tag', text: WRITE }),
    ),
  );
  const title = h('span', { class: 'election-title', text: part.title }),
    note = h('span', { class: 'election-note', text: sentence(part.says(sends[0])) });
  return h('div', { class: 'election-part', 'data-key': !!part.key }, title, ...arrows, note);
}

/** Returns the vote that a message contains, or else its term. @param {Send} e */
function contentOf({ detail }) {
  return (/votes n\d/.exec(detail) ?? /^(term|ballot|epoch|view) [\w.]+/.exec(detail))?.[0] ?? '';
}
