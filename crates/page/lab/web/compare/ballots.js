// @ts-check
/** A run of single-decree Paxos: one row for each phase of a ballot, and one column for each acceptor. */

import { simAddress } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { list } from '../data/words.js';
import { inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/**
 * An acceptor's reaction to a request, and its state after that.
 * @typedef {{id:string, kind:'granted'|'refused'|'lost', promised?:string, value?:string,
 *   ballot?:string}} Reply
 * @typedef {object} Phase
 * @property {'Prepare'|'Accept'} name
 * @property {string} proposer
 * @property {string} ballot
 * @property {string} own value that the proposer wants
 * @property {string} [value] value of an Accept
 * @property {Reply[]} replies
 * @property {boolean} hasMajority
 */

/** Runs a script. @param {string} script @param {number} common number of phases before the pause */
export async function ballots(script, common) {
  const trace = await Trace.whole(script),
    phases = phasesOf(trace);
  // Each phase has two steps: the request, and the replies.
  const texts = [
    'No acceptor has promised or accepted anything.',
    ...phases.flatMap((phase) => [requestSays(phase), repliesSay(phase)]),
  ];
  return {
    ...inSteps(texts, (step) => draw(phases, step)),
    pause: 2 * common,
    lab: simAddress({ script }),
    phases,
    chosen: phases.find((phase) => phase.value && phase.hasMajority)?.value,
  };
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
      return { id, kind: isGranted ? 'granted' : 'refused', promised, value: has, ballot: under };
    });
    const hasMajority = granted(replies).length > replies.length / 2;
    return { name, proposer, ballot, value, own: fields(proposer, t)['own value'], replies, hasMajority };
  });
}

/** @param {Reply[]} replies */
function granted(replies) {
  return replies.filter((reply) => reply.kind === 'granted');
}

/** @param {Phase} phase */
function requestSays({ proposer, ballot, value, own }) {
  if (!value) return `Phase 1: ${proposer} asks for promises to refuse all ballots below ${ballot}.`;
  if (value === own) return `Phase 2: ${proposer} asks the acceptors to accept ${value} in ballot ${ballot}.`;
  return `Phase 2: ${proposer} wants ${own}, but must propose ${value}, the value that was reported to it.`;
}

/** @param {Phase} phase */
function repliesSay({ value, replies, hasMajority }) {
  const names = list(granted(replies).map((reply) => reply.id)),
    refusal = replies.find((reply) => reply.kind === 'refused'),
    report = granted(replies).find((reply) => reply.value);
  if (!hasMajority && refusal)
    return `${refusal.id} refuses: it has promised the higher ballot ${refusal.promised}. No majority.`;
  if (!hasMajority) return 'Too few acceptors get the request. No majority.';
  if (value) return `${names} accept. That is a majority, so ${value} is chosen.`;
  const reported = report
    ? `${report.id} reports that it has accepted ${report.value}`
    : 'None reports a value';
  return `${names} promise: a majority. ${reported}.`;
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
  const { promised = '–', value, ballot } = replies.findLast((reply) => reply.id === id) ?? {};
  return h(
    'div',
    { class: 'ballot-acceptor', 'data-acceptor': id },
    h('b', { text: `Acceptor ${id}` }),
    h('span', { text: `promised ${promised}` }),
    h('span', {}, 'accepted ', value ? tag(value) : '–', ballot && h('small', { text: ` ${ballot}` })),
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
    h('span', { class: 'ballot-count', 'data-result': result }, ...pips, ` ${result}`),
  );
  const cells = replies.map((reply) =>
    h(
      'div',
      { class: `ballot-cell ${reply.kind}` },
      isAnswered && h('p', { class: 'appears' }, ...replyOf(phase, reply)),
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
function replyOf({ name }, { kind, promised, value }) {
  if (kind === 'lost') return ['lost'];
  if (kind === 'refused') return [h('b', { text: 'refuses:' }), h('span', { text: `promised ${promised}` })];
  if (name === 'Accept') return [h('span', {}, 'accepts ', tag(value ?? ''))];
  return [h('span', { text: `promises ${promised}` }), value && h('b', {}, 'reports ', tag(value))];
}

/** @param {string} value */
function tag(value) {
  return h('span', { class: 'value-tag', 'data-value': value, text: value });
}
