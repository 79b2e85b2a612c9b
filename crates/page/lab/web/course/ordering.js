// @ts-check
/** Two clients claim the same name. Lamport timestamps order their claims, and then a Raft log does. */

import { request } from '../data/request.js';
import { simAddress, threeNodes } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { Stepper, inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/**
 * An operation is the deposit, or the name of the client that claims. `place` is its timestamp or its
 * position.
 * @typedef {{operation:string, place:string}} Entry
 * @typedef {{node:string, action:string, caption:string, known:Entry[], client?:string}} Step `known` is the
 *   node's order afterwards, and `client` gets its answer in this step
 */

const DEPOSIT = 'deposit';
/** The client of each node. @type {Record<string, string>} */
const CLIENTS = { n1: 'Ann', n2: 'Ben' };
/** Ben asks first, but Ann's node is the leader. */
const SCRIPT = `${threeNodes('raft', 2)}at 700ms put account ${DEPOSIT} on n2
at 1.2s put ace Ben on n2
at 1.22s put ace Ann on n1
`;

/** @type {import('./course.js').Scene[]} */
export const ORDERING = [
  {
    title: 'Lamport timestamps',
    text: `Could we do without a log? A **Lamport timestamp** is a number above any that a node has seen,
      with the node’s name to break ties. Ann and Ben both claim the name “ace”, and the lower timestamp
      wins.`,
    ask: 'n2 knows of no other claim. Can it be sure that Ben wins?',
    answers: ['Yes, he asked first', 'No'],
    right: 1,
    todo: 'Send the claims.',
    picture: claims(byTimestamps),
    holds: ({ winners }) => winners.length === 2,
    shows: /Both clients/,
    why: () => [
      `The nodes end up with the same order, but too late, because a lower timestamp can always turn up. To
        rule that out, n2 would have to hear from every other node.`,
    ],
  },
  {
    title: 'Total order broadcast',
    text: `A log delivers the same entries to all nodes in the same order: this is **total order broadcast**.
      Now each node sends its claim through Raft, and the first claim in the log wins.`,
    ask: 'When can n2 safely answer Ben?',
    answers: ['At once', 'When the log delivers his claim', 'When all nodes have replied'],
    right: 1,
    todo: 'Send the claims.',
    picture: claims(byLog),
    holds: ({ winners }) => winners.join() === 'Ann',
    why: () => [
      `A log grows only at its end. When n2 sees Ben’s claim there, it has also seen every claim that will
        ever come before it.`,
    ],
  },
];

/**
 * @param {() => Promise<{steps:Step[], lab?:string}>} record
 * @returns {import('./course.js').Scene['picture']}
 */
function claims(record) {
  const load = async () => {
    const { steps, lab } = await record(),
      winners = steps.filter(isGranted).map((step) => step.client),
      result =
        winners.length > 1
          ? 'Both clients were told that the name is theirs.'
          : `Only ${winners} gets the name.`,
      texts = [...steps.map((step) => step.caption), `The nodes agree on the order. ${result}`];
    return { ...inSteps(texts, (at) => draw(steps, at)), pause: 1, lab, winners };
  };
  return (box, callbacks) =>
    new Stepper(box, { choices: [{ id: 'play', label: 'Send the claims', load }] }, callbacks);
}

async function byTimestamps() {
  /** @type {{node:string, operation:string, counter:number, origin:string, known:string[]}[]} */
  const events = await request('/api/lamport');
  const places = Object.fromEntries(events.map((e) => [e.operation, `(${e.counter}, ${e.origin})`]));
  const steps = events.map(({ node, operation, origin, known }) => {
    const [what, place] = [named(operation), places[operation]],
      step = { node, known: known.map((one) => ({ operation: one, place: places[one] })) },
      next = known[known.indexOf(operation) + 1];
    if (origin !== node) {
      const caption = `${node} receives ${what}${next ? `, which sorts before ${named(next)}` : ''}.`;
      return { ...step, action: `receives ${place}`, caption };
    }
    const stamped = {
      ...step,
      action: `stamps ${what} ${place}`,
      caption: `${node} gives ${what} the timestamp ${place}.`,
    };
    return operation === DEPOSIT ? stamped : { ...stamped, client: operation };
  });
  return { steps };
}

async function byLog() {
  const trace = await Trace.whole(SCRIPT),
    /** @type {Step[]} */ steps = [];
  for (const e of trace.events()) {
    const node = e.node ?? e.n;
    if (!CLIENTS[node]) continue;
    let known = steps.findLast((step) => step.node === node)?.known ?? [];
    if (e.k === 'op' && e.phase === 'invoke' && e.value !== DEPOSIT) {
      const action = `broadcasts ${named(e.value)}`;
      steps.push({ node, action, known, caption: `${node} ${action}, and waits.` });
    }
    if (e.k !== 'state') continue;
    for (const [index, , label] of e.s.log) {
      const entry = { operation: label.split('=')[1], place: `entry ${known.length + 1}` };
      if (index > e.s.applied || !entry.operation || known.some((one) => one.operation === entry.operation))
        continue;
      known = [...known, entry];
      const caption = `The log delivers ${named(entry.operation)} to ${node}.`,
        client = entry.operation === CLIENTS[node] ? entry.operation : undefined;
      steps.push({ node, action: `receives ${entry.place}`, known, caption, client });
    }
  }
  return { steps, lab: simAddress({ script: SCRIPT }) };
}

/** True if the step's client has the first claim that its node knows. @param {Step} step */
function isGranted({ client, known }) {
  return !!client && known.find((one) => one.operation !== DEPOSIT)?.operation === client;
}

/** @param {string} operation */
function named(operation) {
  return operation === DEPOSIT ? 'a deposit' : `${operation}’s claim`;
}

/**
 * Draws a column for each node: its steps from top to bottom, and its order.
 * @param {Step[]} steps @param {number} at
 */
function draw(steps, at) {
  const nodes = Object.keys(CLIENTS),
    knownAt = (/** @type {string} */ node) =>
      steps.slice(0, at + 1).findLast((one) => one.node === node)?.known ?? [];
  const cell = (/** @type {Step} */ step, /** @type {number} */ i) => {
    const isWrong = isGranted(step) !== isGranted({ ...step, known: knownAt(step.node) }),
      text = `${isWrong ? '✗ ' : ''}tells ${step.client} “${isGranted(step) ? 'it’s yours' : 'it’s taken'}”`;
    return h(
      'p',
      { class: 'ordering-step', 'data-later': i > at },
      step.action,
      step.client && h('b', { class: isWrong && 'is-wrong', text }),
    );
  };
  const order = (/** @type {string} */ node) => {
    const entries = knownAt(node).map(({ operation, place }) =>
      h(
        'p',
        { key: operation, class: 'log-entry appears', 'data-claim': operation },
        named(operation),
        h('i', {}, place),
      ),
    );
    return h('div', { class: 'ordering-list' }, `${node}’s list`, ...entries);
  };
  return h(
    'div',
    { class: 'ordering' },
    ...nodes.map((node) => h('b', {}, `${node}, serving ${CLIENTS[node]}`)),
    ...steps.flatMap((step, i) => nodes.map((node) => (node === step.node ? cell(step, i) : h('p')))),
    ...nodes.map(order),
  );
}
