// @ts-check
/**
 * Figures about single-decree Paxos: one row for each phase of a ballot, and one column for each acceptor.
 */

import { simAddress } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { h } from '../shell/dom.js';
import { narrate, steps, story } from './story.js';

/**
 * An acceptor's reaction to a request, and its state after that.
 * @typedef {{id:string, kind:'granted'|'refused'|'lost', promised?:string, value?:string}} Reply
 * @typedef {object} Phase
 * @property {'Prepare'|'Accept'} name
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
/** @typedef {import('./story.js').Captions<State>} Captions */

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
/** n1 is isolated after its Accept has reached n2, and before any node has learned the result. */
const UNNOTICED = 'for 300ms\nat 75ms isolate n1\nat 150ms propose blue on n3\n';
/** Each Prepare reaches n2 just before the other proposer's Accept. */
const DUEL = 'for 150ms\nat 45ms propose blue on n3\nat 80ms timeout n1\n';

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
  question: { ask: 'Which value will n3 propose?', answers: ['blue', 'red', 'none'], right: 'red' },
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

/** @type {Captions[0]} */
const DUEL_SO_FAR = [
  'n2 has refused an Accept from each proposer, because the other one’s Prepare got there first.',
  (s) => isRefusedByN2(s) && s.proposer === 'n3',
];

export const DUELLING = story({
  height: 268,
  narrowHeight: 450,
  choices: [
    ballots('n3 retries at once', `${DUEL}at 115ms timeout n3\n`, 10, [
      DUEL_SO_FAR,
      ['n3 starts a higher ballot, and again it reaches n2 just before n1’s Accept.', (s) => s.count > 5],
      [
        'n2 has to refuse n1 once more. Nothing is chosen, and this can go on forever.',
        (s) => isRefusedByN2(s) && !s.hasMajority,
      ],
    ]),
    ballots('n3 waits', DUEL, 10, [
      DUEL_SO_FAR,
      ['n3 holds back, so nothing overtakes n1’s Accept.', (s) => s.proposer === 'n1' && s.name === 'Accept'],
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
 */
function ballots(label, lines, opens, captions) {
  const load = async () => {
    const script = PAXOS + lines;
    const phases = phasesOf(await Trace.whole(script));
    const stateAt = (/** @type {number} */ step) => {
      const count = Math.ceil(step / 2);
      return { ...phases[count - 1], isAnswered: step % 2 === 0, count };
    };
    return {
      ...narrate(steps(opens, 2 * phases.length), stateAt, captions),
      draw: (/** @type {number} */ t) => draw(phases, Math.floor(t)),
      lab: simAddress({ script }),
    };
  };
  return { label, load };
}

/** @param {Trace} trace @returns {Phase[]} */
function phasesOf(trace) {
  const requests = trace.events().filter((e) => e.k === 'send' && /^(Prepare|Accept)$/.test(e.name)),
    fields = (/** @type {string} */ id, /** @type {number} */ t) =>
      Object.fromEntries(view(trace, t).byId.get(id)?.fields ?? []);
  return [...new Set(requests.map((e) => e.detail))].map((detail) => {
    const sends = requests.filter((e) => e.detail === detail),
      [{ name, from: proposer, t }] = sends,
      [ballot, value] = detail.replace('ballot ', '').split(', ');
    /** @type {Reply[]} */
    const replies = trace.header.nodes.map((id) => {
      // A trace omits the messages of a node to itself.
      const end = id === proposer ? { k: 'recv', t } : trace.ends.get(sends.find((e) => e.to === id)?.m);
      if (end?.k !== 'recv') return { id, kind: 'lost' };
      const { promised, accepted } = fields(id, end.t),
        [, has, under] = /^(.+) under (.+)$/.exec(accepted) ?? [],
        isGranted = (value ? under : promised) === ballot;
      return { id, kind: isGranted ? 'granted' : 'refused', promised, value: has };
    });
    const hasMajority = granted(replies).length > replies.length / 2;
    return { name, proposer, ballot, value, own: fields(proposer, t)['own value'], replies, hasMajority };
  });
}

/** @param {Reply[]} replies */
function granted(replies) {
  return replies.filter((reply) => reply.kind === 'granted');
}

/** @param {Phase[]} phases @param {number} step */
function draw(phases, step) {
  const [left] = phases,
    right = phases.find((phase) => phase.proposer !== left.proposer),
    answered = phases.slice(0, Math.floor(step / 2)),
    replies = answered.flatMap((phase) => phase.replies).filter((reply) => reply.kind !== 'lost');
  const acceptors = left.replies.map(({ id }) => acceptor(id, replies));
  const rows = phases
    .slice(0, Math.ceil(step / 2))
    .map((phase) => row(phase, phase.proposer === left.proposer, answered.includes(phase)));
  return h(
    'div',
    { class: 'ballots', 'data-proposers': right ? 2 : 1, 'data-dense': phases.length > 4 },
    h('div', { class: 'ballot-head' }, proposerOf(left), ...acceptors, right && proposerOf(right)),
    ...rows,
  );
}

/** @param {Phase} phase */
function proposerOf({ proposer, own }) {
  const name = h('b', { text: `Proposer ${proposer}` });
  return h('div', { class: 'ballot-proposer' }, name, h('span', {}, 'wants ', tag(own)));
}

/** The current state of an acceptor. @param {string} id @param {Reply[]} replies all so far */
function acceptor(id, replies) {
  const { promised = '–', value } = replies.findLast((reply) => reply.id === id) ?? {};
  return h(
    'div',
    { class: 'ballot-acceptor', 'data-acceptor': id },
    h('b', { text: `Acceptor ${id}` }),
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
    h('div', { class: `ballot-cell ${reply.kind}` }, isAnswered && h('p', {}, ...replyOf(phase, reply))),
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
