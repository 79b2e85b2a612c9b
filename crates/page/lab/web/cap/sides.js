// @ts-check
/** The two sides of a partition: a client at each, its requests and their answers, and each node's value. */

import { simAddress } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { EVENTUAL, duration, list } from '../data/words.js';
import { inSteps } from '../drawings/stepper.js';
import { h, s } from '../shell/dom.js';

/**
 * A request. `value` is the value that was read or written.
 * @typedef {{client:string, node:string, isRead:boolean, isRefused:boolean, isStale:boolean, value:string,
 *   start:number, end:number}} Call
 * @typedef {{trace:Trace, calls:Call[]}} Run
 */

const SIDES = [
  { client: 'Ann', nodes: ['n1'] },
  { client: 'Ben', nodes: ['n2', 'n3'] },
];
const NODES = SIDES.flatMap((side) => side.nodes);
const SPLIT_NS = 1.5e9,
  HEAL_NS = 7.5e9;
/** Time after an answer at which its effect is drawn: it has reached the other nodes of its side by then. */
const SPREAD_NS = 0.2e9;

/** The key `x` says who has the money. @param {string} protocol @param {string[]} lines */
const script = (protocol, lines) => `synod-script 1
protocol ${protocol}
nodes 3
seed 2
for 9s
latency 20ms
disk 2ms
election 400ms
at 1s put x bank on n1
at ${SPLIT_NS / 1e9}s partition n1 | n2 n3
at 2.5s put x Ben on n2
${lines.join('\n')}
at ${HEAL_NS / 1e9}s heal
`;
const ANSWERS = script(EVENTUAL, ['at 3s propose read on n1', 'at 3.5s put x Ann on n1']),
  REFUSES = script('raft', ['at 3s get x on n1']);

/** The choice of the isolated node. @type {import('../drawings/stepper.js').Plan} */
export const CHOICE = {
  choices: [
    { id: 'answer', label: 'n1 answers', load: () => sides(ANSWERS) },
    { id: 'refuse', label: 'n1 refuses', load: () => sides(REFUSES) },
  ],
  resume: 'Heal the partition',
};

/** @param {string} text a script */
async function sides(text) {
  const trace = await Trace.whole(text),
    run = { trace, calls: callsOf(trace) },
    before = valuesAt(trace, HEAL_NS),
    after = valuesAt(trace, trace.until),
    lost = run.calls.find((call) => isOverwritten(run, call, trace.until));
  const moments = [
    {
      t: SPLIT_NS - 1,
      text: `Three nodes store who has the last $100: the ${list(valuesAt(trace, SPLIT_NS))}.`,
    },
    { t: SPLIT_NS, text: 'The network splits. No message crosses the partition.' },
    ...run.calls.flatMap((call) => [
      {
        t: call.start,
        text: `${call.client} asks ${call.node} ${call.isRead ? 'who has' : 'for'} the $100.`,
      },
      { t: call.end + SPREAD_NS, text: answerSays(call) },
    ]),
    { t: HEAL_NS, text: `The partition heals. The nodes have different values: ${list(before)}.` },
    {
      t: trace.until,
      text: lost
        ? `The later write wins: ${list(after)}. ${lost.client}’s confirmed withdrawal is forgotten.`
        : `n1 catches up. All nodes agree that ${list(after)} has the money.`,
    },
  ];
  const texts = moments.map((moment) => moment.text);
  return {
    ...inSteps(texts, (step) => draw(run, moments[step].t)),
    pause: moments.findIndex(({ t }) => t === run.calls.find((call) => call.isRead)?.start),
    stop: moments.findLastIndex(({ t }) => t < HEAL_NS),
    lab: simAddress({ script: text, t: SPLIT_NS }),
    calls: run.calls,
    lost,
  };
}

/** @param {Trace} trace */
function callsOf(trace) {
  const operations = trace.events().filter((e) => e.k === 'op' && e.t > SPLIT_NS),
    /** @type {Call[]} */ calls = [];
  for (const e of operations.filter(({ phase }) => phase === 'invoke')) {
    const answer = operations.find((other) => other.o === e.o && other !== e),
      isRead = e.f === 'get' || e.value === 'read',
      isRefused = answer?.phase !== 'ok',
      value = isRead ? (answer?.value?.split(' ').at(-1) ?? '') : e.value,
      latest = calls.findLast((call) => isWithdrawal(call) && call.end < e.t),
      isStale = isRead && !isRefused && !!latest && latest.value !== value,
      client = SIDES.find((side) => side.nodes.includes(e.node))?.client ?? '';
    calls.push({
      client,
      node: e.node,
      isRead,
      isRefused,
      isStale,
      value,
      start: e.t,
      end: answer?.t ?? e.t,
    });
  }
  return calls;
}

/** True for a confirmed write. @param {Call} call */
function isWithdrawal({ isRead, isRefused }) {
  return !isRead && !isRefused;
}

/**
 * True if no node has the value of a confirmed write.
 * @param {Run} run @param {Call} call @param {number} t
 */
function isOverwritten({ trace }, call, t) {
  return isWithdrawal(call) && call.end < t && !valuesAt(trace, t).includes(call.value);
}

/** Returns the committed value of a node. @param {Trace} trace @param {string} id @param {number} t */
function valueAt(trace, id, t) {
  const n = view(trace, t).byId.get(id);
  return (
    n?.log.findLast(([index, , text]) => index <= n.committed && text.startsWith('x='))?.[2].slice(2) ?? ''
  );
}

/** Returns the different values of the nodes. @param {Trace} trace @param {number} t */
function valuesAt(trace, t) {
  return [...new Set(NODES.map((id) => valueAt(trace, id, t)))];
}

/** @param {Call} call */
function answerSays({ client, node, isRead, isRefused, isStale, value, start, end }) {
  if (isRefused) return `${node} reaches no majority. After ${duration(end - start)}, it refuses to answer.`;
  if (!isRead) return `${node} confirms ${client}’s withdrawal. The other side does not hear of it.`;
  return `${node} answers from its own copy: “${value}”.${isStale ? ' That value is stale.' : ''}`;
}

/** @param {Run} run @param {number} t */
function draw(run, t) {
  const { trace, calls } = run,
    isSplit = view(trace, t).cuts.size > 0,
    withdrawals = calls.filter((call) => isWithdrawal(call) && call.end < t),
    // An eventual store writes at once. The picture shows the request first.
    valueOf = (/** @type {string} */ id) => tag(valueAt(trace, id, t - 1));
  const [left, right] = SIDES.map(({ client, nodes }, i) => {
    const own = calls.filter((call) => call.client === client && call.start <= t),
      discs = nodes.map((id) => h('p', { 'data-copy': id }, h('b', { text: id }), '$100: ', valueOf(id)));
    return h(
      'div',
      { class: `cap-side ${i ? 'right' : 'left'}`, 'data-client': client },
      h('p', { class: 'cap-client' }, person(), h('b', { text: client })),
      h('div', { class: 'cap-calls' }, ...own.flatMap((call) => arrows(run, call, t))),
      h('div', { class: 'cap-copies' }, ...discs),
    );
  });
  const verdict = verdictOf(
    calls.filter((call) => call.end < t),
    !isSplit && withdrawals.length > 1,
  );
  return h(
    'div',
    { class: 'cap-sides', 'data-split': isSplit },
    left,
    gap(isSplit, t >= HEAL_NS),
    right,
    verdict,
  );
}

/** A request and its answer. @param {Run} run @param {Call} call @param {number} t */
function arrows(run, call, t) {
  const { isRead, isRefused, isStale, value, end } = call,
    flaw = isRefused ? 'refused' : isStale ? 'stale' : isOverwritten(run, call, t) && 'lost',
    answer = isRefused ? null : isRead ? tag(value) : h(flaw ? 's' : 'span', { text: 'paid' });
  return [
    h('p', { class: 'cap-call request appears' }, ...(isRead ? ['who has it?'] : ['pay ', tag(value)])),
    end < t && h('p', { class: 'cap-call reply appears' }, answer, ' ', flaw && h('strong', { text: flaw })),
  ];
}

/** The two properties of the theorem, up to now. @param {Call[]} answered @param {boolean} hasConflict */
function verdictOf(answered, hasConflict) {
  const item = (/** @type {string} */ name, /** @type {boolean} */ holds) =>
    h('li', { 'data-holds': String(holds), text: holds ? `✓ ${name}` : `✗ not ${name}` });
  return h(
    'ul',
    { class: 'cap-verdict' },
    answered.every((call) => !call.isRead) && h('li', { text: 'So far:' }),
    item('linearizable', !answered.some((call) => call.isStale)),
    item('available', !answered.some((call) => call.isRefused)),
    hasConflict && h('li', { 'data-holds': 'false', text: 'paid twice' }),
  );
}

/** @param {boolean} isSplit @param {boolean} isHealed */
function gap(isSplit, isHealed) {
  const crack = s('path', { d: `M5 0${'l4 5l-8 10l4 5'.repeat(5)}`, 'vector-effect': 'non-scaling-stroke' });
  return h(
    'div',
    { class: 'cap-gap' },
    (isSplit || isHealed) && h('b', { text: isSplit ? 'partition' : 'partition healed' }),
    (isSplit || isHealed) &&
      s('svg', { viewBox: '0 0 10 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, crack),
  );
}

function person() {
  const shapes = [s('circle', { cx: 12, cy: 7, r: 5 }), s('path', { d: 'M2 23a10 9 0 0 1 20 0Z' })];
  return s('svg', { viewBox: '0 0 24 24', 'aria-hidden': 'true' }, ...shapes);
}

/** @param {string} value */
function tag(value) {
  return h('span', { key: value, class: 'value-tag appears', 'data-value': value, text: value });
}
