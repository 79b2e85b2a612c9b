// @ts-check
/**
 * Figures about single-decree Paxos: one row for each phase of a ballot, and one column for each acceptor.
 */

import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { h } from '../shell/dom.js';
import { MS, crashOf, inLab, linesOf } from './simulation.js';
import { narrate, narrateChanges, steps, story } from './story.js';

/**
 * An acceptor's reaction to a request, and its state after that.
 * @typedef {{id:string, kind:'granted'|'refused'|'lost', promised?:string, value?:string, message?:string}}
 *   Reply
 * @typedef {object} Phase
 * @property {'Prepare'|'Accept'} name
 * @property {number} t
 * @property {number} ends time at which its last request has arrived
 * @property {string} proposer
 * @property {string} ballot
 * @property {string} own value that the proposer wants
 * @property {string} [value] value of an Accept
 * @property {Reply[]} replies
 * @property {boolean} hasMajority
 */

/**
 * The latest phase, and the number of phases so far.
 * @typedef {Phase & {isAnswered:boolean, count:number}} State
 */
/** @typedef {import('./story.js').Captions<State>} Captions @typedef {import('./story.js').Fault} Fault */

/** n1 proposes red, and cannot reach n3. Proposers retry only when the script says so. */
const PAXOS = `synod-script 1
protocol single-paxos
nodes 3
transport datagrams
latency 20ms
disk 2ms
election 5s
at 0ms cut n1 n3
at 10ms propose red on n1
`;
const LATENCY_NS = 20 * MS;
/** n1 is isolated after its Accept has reached n2, and before any node has learned the result. */
const UNNOTICED = 'for 300ms\nat 75ms isolate n1\nat 150ms propose blue on n3\n';
/** With this time between two ballots, each Prepare reaches n2 just before the other proposer's Accept. */
const DUEL_MS = 35;
/** Maximum number of phases that are drawn. Earlier ones scroll out. */
const ROWS_MAX = 4;

/**
 * Returns a run in which the proposers start ballots in turn.
 * @param {number} ballots
 * @param {number} gapMs
 */
function duel(ballots, gapMs) {
  const starts = steps(1, ballots - 1).map((i) => {
    const action = i === 1 ? 'propose blue on n3' : `timeout n${i % 2 ? 3 : 1}`;
    return `at ${10 + i * gapMs}ms ${action}\n`;
  });
  return `for ${10 + Math.max(4, ballots) * gapMs}ms\n${starts.join('')}`;
}

/** @param {State} state */
const isChosen = ({ isAnswered, hasMajority, value }) => isAnswered && hasMajority && value === 'red';
/** @param {State} state */
const isRefusedByN2 = ({ isAnswered, replies }) => isAnswered && replies[1].kind === 'refused';

export const TWO_PHASES = story({
  height: 180,
  narrowHeight: 200,
  playsItself: true,
  choices: [
    ballots('Propose red', 'for 200ms\n', 1, [
      [
        'Phase 1: n1 asks for promises. Its messages to n3 get lost.',
        (s) => s.name === 'Prepare' && s.replies[2].kind === 'lost',
      ],
      [
        'n1 and n2 promise, which is a majority. Neither has accepted anything yet.',
        (s) => s.isAnswered && s.hasMajority && s.replies.every((reply) => !reply.value),
      ],
      ['Phase 2: no value was reported, so n1 is free to propose red.', (s) => s.value === 'red'],
      ['n1 and n2 accept. Red is chosen, and n3 was not needed.', isChosen],
    ]),
  ],
});

export const ADOPTION = story({
  height: 256,
  narrowHeight: 370,
  question: {
    ask: 'Which value will n3 propose?',
    right: 'red',
    replies: {
      blue: 'a value that an acceptor reports comes before n3’s own.',
      red: 'n2 reports red, so n3 has to propose it.',
      none: 'n3 cannot know that red is chosen, so it carries on.',
    },
  },
  choices: [
    ballots('Let n3 try', UNNOTICED, 4, [
      ['Red is chosen, but no node knows that, and n1 is cut off.', isChosen],
      [
        'n3 wants blue. It asks for promises, with a higher ballot.',
        (s) => s.proposer === 'n3' && s.own === 'blue',
      ],
      [
        'n2 promises, and reports that it has accepted red.',
        (s) => s.isAnswered && s.replies[1].value === 'red',
      ],
      ['So n3 has to give up blue, and proposes red.', (s) => s.proposer === 'n3' && s.value === 'red'],
      ['Red is chosen once more. The first decision stands.', isChosen],
    ]),
  ],
});

/** @type {Captions} */
const DUEL_SO_FAR = [
  ['n1 has the promises of a majority, and is about to propose red.', (s) => s.count === 1 && s.hasMajority],
  ['But n3’s Prepare reaches n2 first, with a higher ballot.', (s) => s.count === 2],
  ['So n2 has to refuse n1’s Accept.', (s) => s.count === 3],
  ['n1 starts a higher ballot, and does the same to n3.', (s) => s.count === 4 || s.count === 5],
];

export const DUELLING = story({
  height: 284,
  narrowHeight: 370,
  moment: {
    invite: 'Drag to time the proposers',
    says: (ms) => `A new ballot starts every ${ms} ms`,
    min: 25,
    max: 85,
    step: 5,
    start: DUEL_MS,
  },
  choices: [
    ballots('n3 retries at once', duel(4, DUEL_MS), 2, [
      ...DUEL_SO_FAR,
      ['n3 starts a higher ballot, and again it reaches n2 just before n1’s Accept.', (s) => s.count > 5],
      [
        'n2 has to refuse n1 once more. Nothing is chosen, and this can go on forever.',
        (s) => isRefusedByN2(s) && !s.hasMajority,
      ],
    ]),
    ballots('n3 waits', duel(3, DUEL_MS), 2, [
      ...DUEL_SO_FAR,
      ['n3 holds back, so nothing overtakes n1’s Accept.', (s) => s.count === 6 && s.name === 'Accept'],
      ['n2 accepts, and red is chosen.', isChosen],
    ]),
  ],
});

/**
 * Returns a choice. Each phase of its run has two steps: the request, and the replies.
 * @param {string} label
 * @param {string} lines of the script
 * @param {number} opens step
 * @param {Captions} captions
 * @returns {import('./story.js').Choice}
 */
function ballots(label, lines, opens, captions) {
  const load = async (/** @type {import('./story.js').Changes=} */ changes) => {
    const told = PAXOS + (changes?.moment ? duel(6, changes.moment) : lines);
    const faults = (changes?.faults ?? []).map(({ action }) => action);
    const trace = await Trace.whole(told + linesOf(faults));
    const phases = phasesOf(trace);
    const last = 2 * phases.length;
    const stateAt = (/** @type {number} */ step) => {
      const count = Math.ceil(step / 2);
      return { ...phases[count - 1], isAnswered: step % 2 === 0, count };
    };
    const crashedAt = (/** @type {number} */ step) =>
      (changes?.faults ?? []).filter(({ t }) => t <= step).map(({ target }) => target);
    return {
      ...(changes
        ? narrateChanges(steps(1, last), changes, outcomeOf(phases))
        : narrate(steps(opens, last), stateAt, captions)),
      draw: (/** @type {number} */ t) => draw(phases, Math.floor(t), crashedAt(t)),
      faultsAt: (/** @type {number} */ t) => faultsOf(phases, Math.floor(t), crashedAt(t)),
      ...inLab(trace, 0),
    };
  };
  return { label, load };
}

/** @param {Phase[]} phases @returns {import('./moment.js').Outcome} */
function outcomeOf(phases) {
  const chosen = phases.find(({ value, hasMajority }) => value && hasMajority);
  if (chosen)
    return { kind: 'good', says: `The value ${chosen.value} is chosen, in ballot ${chosen.ballot}.` };
  return { kind: 'open', says: 'No Accept reaches a majority in time, so nothing is chosen yet.' };
}

/**
 * The times of these faults are steps. Their actions have the times of the script.
 * @param {Phase[]} phases @param {number} step @param {string[]} crashed @returns {Fault[]}
 */
function faultsOf(phases, step, crashed) {
  const shown = phases.slice(0, Math.ceil(step / 2));
  const now = shown[shown.length - 1];
  // After its replies, a phase is over when the next one begins.
  const t = step % 2 ? now.t : Math.max(now.ends, (phases[shown.length]?.t ?? 0) - 2 * MS);
  const crashes = now.replies
    .filter(({ id }) => !crashed.includes(id))
    .map(({ id }) => ({ ...crashOf(id, step), action: crashOf(id, t) }));
  const losses = shown.flatMap(({ name, ballot, t, replies }, i) =>
    replies.flatMap(({ id, kind, message }) => {
      if (!message || kind === 'lost') return [];
      const action = { t, action: [`lose ${message}`] };
      return { t: 2 * i + 1, target: message, label: `Lose ${name} ${ballot} to ${id}`, action };
    }),
  );
  return [...crashes, ...losses.reverse()];
}

/** @param {Trace} trace @returns {Phase[]} */
function phasesOf(trace) {
  const requests = trace
      .events()
      .filter((e) => e.k === 'send' && /^(Prepare|Accept)$/.test(e.name) && e.t + LATENCY_NS <= trace.until),
    fields = (/** @type {string} */ id, /** @type {number} */ t) =>
      Object.fromEntries(view(trace, t).byId.get(id)?.fields ?? []);
  return [...new Set(requests.map((e) => e.detail))].map((detail) => {
    const sends = requests.filter((e) => e.detail === detail),
      [{ name, from: proposer, t }] = sends,
      [ballot, value] = detail.replace('ballot ', '').split(', ');
    /** @type {Reply[]} */
    const replies = trace.header.nodes.map((id) => {
      // A trace omits the messages of a node to itself.
      const send = sends.find((e) => e.to === id);
      const end = id === proposer ? { k: 'recv', t } : trace.ends.get(send?.m);
      if (end?.k !== 'recv') return { id, kind: 'lost' };
      const { promised, accepted } = fields(id, end.t),
        [, has, under] = /^(.+) under (.+)$/.exec(accepted) ?? [],
        isGranted = (value ? under : promised) === ballot;
      return {
        id,
        kind: isGranted ? 'granted' : 'refused',
        promised,
        value: has,
        message: send && `m${send.m}`,
      };
    });
    const hasMajority = granted(replies).length > replies.length / 2;
    const ends = Math.max(t, ...sends.map((e) => e.at ?? t));
    return {
      t,
      ends,
      name,
      proposer,
      ballot,
      value,
      own: fields(proposer, t)['own value'],
      replies,
      hasMajority,
    };
  });
}

/** @param {Reply[]} replies */
function granted(replies) {
  return replies.filter((reply) => reply.kind === 'granted');
}

/** @param {Phase[]} phases @param {number} step @param {string[]} crashed */
function draw(phases, step, crashed) {
  const [left] = phases,
    right = phases.find((phase) => phase.proposer !== left.proposer),
    answered = phases.slice(0, Math.floor(step / 2)),
    replies = answered.flatMap((phase) => phase.replies).filter((reply) => reply.kind !== 'lost');
  const acceptors = left.replies.map(({ id }) => acceptor(id, replies, crashed.includes(id)));
  const rows = phases
    .slice(0, Math.ceil(step / 2))
    .slice(-ROWS_MAX)
    .map((phase) => row(phase, phase.proposer === left.proposer, answered.includes(phase)));
  return h(
    'div',
    { class: 'ballots', 'data-proposers': right ? 2 : 1 },
    h('div', { class: 'ballot-head' }, proposerOf(left), ...acceptors, right && proposerOf(right)),
    ...rows,
  );
}

/** @param {Phase} phase */
function proposerOf({ proposer, own }) {
  const name = h('b', { text: `Proposer ${proposer}` });
  return h('div', { class: 'ballot-proposer' }, name, h('span', {}, 'wants ', tag(own)));
}

/**
 * The current state of an acceptor.
 * @param {string} id @param {Reply[]} replies all so far
 * @param {boolean} isCrashed
 */
function acceptor(id, replies, isCrashed) {
  const { promised = '–', value } = replies.findLast((reply) => reply.id === id) ?? {};
  return h(
    'div',
    { class: 'ballot-acceptor', 'data-target': id, 'data-crashed': isCrashed },
    h('b', { text: isCrashed ? `✗ ${id} crashed` : `Acceptor ${id}` }),
    h('span', { text: `promised ${promised}` }),
    h('span', {}, 'accepted ', value ? tag(value) : '–'),
  );
}

/** @param {Phase} phase @param {boolean} isLeft @param {boolean} isAnswered */
function row(phase, isLeft, isAnswered) {
  const { name, ballot, value, own, replies, hasMajority } = phase,
    count = isAnswered ? granted(replies).length : 0,
    result = !isAnswered ? '' : !hasMajority ? 'too few' : value ? 'chosen' : 'majority',
    pips = replies.map((_, i) => h('i', { 'data-granted': i < count }));
  const request = h(
    'div',
    { class: 'ballot-request' },
    h('b', { text: `${name} ${ballot}` }),
    value && h('span', {}, value !== own && h('s', { text: own }), ' ', tag(value)),
    h('span', { class: 'ballot-count', 'data-result': result }, ...pips, h('span', { text: ` ${result}` })),
  );
  const cells = replies.map((reply) =>
    h(
      'div',
      { class: `ballot-cell ${reply.kind}`, 'data-target': reply.message },
      isAnswered && h('p', {}, ...replyOf(phase, reply)),
    ),
  );
  return h(
    'div',
    { key: name + ballot, class: `ballot-row ${isLeft ? 'left' : 'right'}` },
    request,
    ...cells,
  );
}

/** @param {Phase} phase @param {Reply} reply */
function replyOf({ name }, { kind, value }) {
  if (kind === 'lost') return ['lost'];
  if (kind === 'refused') return [h('b', { text: 'refuses' })];
  if (name === 'Accept') return [h('span', {}, 'accepts ', tag(value ?? ''))];
  return [
    h('span', { text: 'promises' }),
    value && h('b', { class: 'ballot-report' }, 'reports ', tag(value)),
  ];
}

/** @param {string} value */
function tag(value) {
  return h('span', { class: 'value-tag', 'data-tone': value, text: value });
}
