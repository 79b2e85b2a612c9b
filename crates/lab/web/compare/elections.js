// @ts-check
/**
 * One leader crash in several protocols, enlarged to the election: the messages between the two remaining
 * nodes, in their order. One of these nodes lacks a committed write, which shows how the protocols differ.
 */

import { aboutProtocol } from '../data/protocols.js';
import { compareAddress, withProtocol } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { roleWord, sentence } from '../data/words.js';
import { inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/** @typedef {import('../data/trace.js').TraceEvent} Send */
/**
 * A part of an election. `says` gets its first message. `key` marks the part that the other protocols lack.
 * @typedef {{names:string, title:string, says:(first:Send) => string, key?:string}} Part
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
for 3s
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

/** @param {string} names @returns {Part} */
const check = (names) => ({
  names,
  title: 'ask first',
  says: (e) => `${e.from} hears no leader, and asks if ${e.to} would follow it.`,
});

/** Messages without a part, such as heartbeats, are not drawn. @type {Record<string, Part[]>} */
const PARTS = {
  raft: [
    check('RequestPreVote PreVote'),
    {
      names: 'LogAhead',
      title: 'log too old',
      key: 'No vote for a node with an older log',
      says: (e) => `${e.from} refuses, because its log is ahead. ${e.to} cannot win with its log.`,
    },
    {
      names: 'FetchLog FetchedLog',
      title: 'catch up (Synod only)',
      says: (e) => `in the paper, ${e.from} would lose. In Synod it fetches the entry.`,
    },
    { names: 'RequestVote Vote', title: 'vote', says: (e) => `${e.to} votes for ${e.from}: a majority.` },
  ],
  'multi-paxos': [
    check('Probe Willing'),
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
    check('PreViewChange PreViewChangeOk'),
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

/** Runs the crash with these protocols. @param {string[]} protocols */
export async function elections(protocols) {
  const traces = await Promise.all(protocols.map((id) => Trace.whole(withProtocol(SCRIPT, id)))),
    runs = traces.map(electionOf),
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
  const lab = compareAddress({ script: SCRIPT, protocols, t: CRASH_NS });
  return { ...inSteps(texts, draw), pause: 0, lab, runs };
}

/** @param {Trace} trace */
function electionOf(trace) {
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
    const part = PARTS[protocol].find(({ names }) => names.split(' ').includes(e.name));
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
    { class: 'election', 'data-election': run.protocol },
    h('b', { class: 'election-name', text: run.name.replace(' Replication', '') }),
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
