// @ts-check
/** Ann and Ben claim the same name. Lamport timestamps order their claims, and then a Raft log does. */

import { request } from '../data/request.js';
import { threeNodes } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { s } from '../shell/dom.js';
import { canvas, label, pill } from './signs.js';
import { MS, crashOf, inLab, withChanges } from './simulation.js';
import { messageFaults, narrate, narrateChanges, story } from './story.js';
import { timeline } from './timeline.js';

/**
 * A node learns of an operation: the deposit, or the claim of Ann or Ben. `known` is its order afterwards.
 * @typedef {{t:number, node:string, operation:string, known:string[]}} Arrival
 * @typedef {{t:number, orders:Record<string, string>, winners:string[], losers:string[]}} State
 * @typedef {import('./story.js').Fault} Fault
 * @typedef {import('./timeline.js').Arrow} Arrow
 */

/** The client of each node. @type {Record<string, string>} */
const CLIENTS = { n1: 'Ann', n2: 'Ben' };

export const LAMPORT = story({
  height: 250,
  question: {
    ask: 'Who is told “yours”?',
    right: 'both',
    replies: {
      Ann: 'she is, but n2 has said the same to Ben.',
      Ben: 'he is, but n1 says the same to Ann.',
      both: 'each node answers before it hears of the other claim.',
    },
  },
  choices: [{ label: 'Send the claims', load: byTimestamps }],
});

export const BROADCAST = story({
  height: 256,
  playsItself: true,
  choices: [{ label: 'Send the claims', load: byLog }],
});

/** The times of this run have no unit. Each operation is made at `t`, and takes `way` to the other node. */
const OPERATIONS = [
  { operation: 'deposit', node: 'n2', other: 'n1', t: 1, way: 1 },
  { operation: 'Ben', node: 'n2', other: 'n1', t: 3, way: 3 },
  { operation: 'Ann', node: 'n1', other: 'n2', t: 4, way: 1 },
];
/** Time from a client to its node. */
const TRIP = 0.6;
/** A delayed claim reaches its node after the other claim. */
const DELAY = 2.7;

/**
 * Returns the messages that are sent under the reader's faults, and the operations that the nodes handle.
 * @param {Fault[]} faults
 */
function scheduleOf(faults) {
  const has = (/** @type {string} */ id, /** @type {string} */ kind) =>
    faults.some(({ target, action }) => target === id && action === kind);
  /** @param {Arrow & {id:string, name:string}} planned */
  const send = (planned) => {
    const arrives = planned.arrives + (has(planned.id, 'delay') ? DELAY : 0);
    const isDown = faults.some(({ target, t }) => target === planned.to && t < arrives);
    return { ...planned, arrives, isLost: isDown || has(planned.id, 'lose') };
  };

  const messages = [];
  const handled = [];
  for (const { operation, node, other, t: due, way } of OPERATIONS) {
    const isClaim = operation === CLIENTS[node];
    const name = isClaim ? `${operation}’s claim` : `the ${operation}`;
    const asked = send({ ...question(operation, node, due - TRIP, due), id: `ask-${operation}`, name });
    if (isClaim) messages.push(asked);
    if (asked.isLost) continue;

    const t = asked.arrives;
    const looks = { id: `tell-${operation}`, name, text: isClaim ? '' : operation, tone: operation };
    const told = send({ from: node, to: other, sent: t, arrives: t + way, ...looks });
    messages.push(told);
    handled.push({ t, node, operation });
    if (!told.isLost) handled.push({ t: told.arrives, node: other, operation });
  }
  return { messages, handled: handled.sort((a, b) => a.t - b.t) };
}

/** @param {import('./story.js').Changes} [changes] */
async function byTimestamps(changes) {
  const faults = changes?.faults ?? [];
  const { messages, handled } = scheduleOf(faults);
  /** @type {{counter:number, origin:string, known:string[]}[]} */
  const stamped = await request('/api/lamport', {
    body: handled.map(({ node, operation }) => ({ node, operation })),
  });
  const arrivals = handled.map((one, i) => ({ ...one, ...stamped[i] }));
  const made = arrivals.filter(({ node, origin }) => node === origin);
  const stamps = Object.fromEntries(made.map((one) => [one.operation, `${one.counter}.${one.origin}`]));

  const marks = made.map(({ t, node, operation }) => ({
    id: node,
    lane: node,
    t,
    text: stamps[operation],
    tone: operation,
  }));
  const plan = {
    lanes: { Ann: 10, n1: 62, n2: 124, Ben: 176 },
    from: 0.5,
    to: Math.max(6, ...messages.map(({ arrives }) => arrives)) + 0.5,
    arrows: messages,
    marks: [...marks, ...crashMarks(faults)],
  };
  // A message that has arrived can still be lost or delayed: the run goes back to it.
  const faultsAt = (/** @type {number} */ t) => [
    ...crashesAt(t, faults),
    ...messages
      .filter(({ sent, isLost }) => sent <= t && !isLost)
      .flatMap(({ id, name, to, sent }) => messageFaults(sent, id, `${name} on its way to ${to}`, String))
      .filter(({ label }) => !faults.some((fault) => fault.label === label)),
  ];

  const run = claims(arrivals, plan, { opens: 2.2, trip: TRIP, stamps, changes }, [
    [
      'Both nodes know of an earlier deposit with the number 1, so both counters stand at 1.',
      ({ orders }) => orders.n1 === 'deposit' && stamps.deposit === '1.n2',
    ],
    [
      'n2 numbers Ben’s claim 2. It knows of no other claim, so it tells him that the name is his.',
      ({ orders }) => orders.n2 === 'deposit,Ben' && stamps.Ben === '2.n2',
    ],
    [
      'n1 has not heard of that. It numbers Ann’s claim 2 as well, and tells her the same.',
      ({ orders }) => orders.n1 === 'deposit,Ann' && stamps.Ann === '2.n1',
    ],
    [
      'Ann’s claim reaches n2, and slips in ahead of Ben’s, because n1 sorts before n2.',
      ({ orders }) => orders.n2 === 'deposit,Ann,Ben',
    ],
    [
      'The nodes agree on the order, but too late: both clients were told “yours”.',
      ({ orders, winners }) => orders.n1 === orders.n2 && winners.length === 2,
    ],
  ]);
  return { ...run, faultsAt };
}

/** Ben asks first, but Ann's node is the leader. */
const SCRIPT = `${threeNodes('raft', 2)}at 1200ms put ace Ben on n2\nat 1205ms put ace Ann on n1\n`;

/** @param {import('./story.js').Changes} [changes] */
async function byLog(changes) {
  const opens = 1199 * MS;
  const trace = await Trace.whole(changes ? withChanges(SCRIPT, changes, opens) : SCRIPT);
  const events = trace.events();
  const trip = 25 * MS;
  /** Returns the claims in the log of a state event, up to an index. @param {any} e @param {number} last */
  const claimsIn = (e, last) =>
    /** @type {import('../data/trace.js').NodeState} */ (e.s).log
      .filter(([index, , text]) => index <= last && text.startsWith('ace='))
      .map(([, , text]) => text.slice('ace='.length));
  const states = events.filter((e) => e.k === 'state');

  /** @type {Arrival[]} */ const arrivals = [];
  /** @type {import('./timeline.js').Arrow[]} */ const arrows = [];
  /** @type {import('./timeline.js').Mark[]} */ const marks = [];
  for (const { t, node, value: name } of events.filter((e) => e.k === 'op' && e.phase === 'invoke')) {
    const appended = states.find((e) => claimsIn(e, Infinity).includes(name))?.t;
    arrows.push(question(name, node, t - trip, t));
    if (appended === undefined) continue;
    arrows.push({ from: node, to: 'Log', sent: t, arrives: appended, tone: name });
    marks.push({ lane: 'Log', t: appended, text: name, tone: name });

    for (const to of Object.keys(CLIENTS)) {
      const delivery = states.find((e) => e.n === to && claimsIn(e, e.s.applied).includes(name));
      if (!delivery) continue;
      const arrives = delivery.t;
      arrivals.push({
        t: arrives,
        node: to,
        operation: name,
        known: claimsIn(delivery, delivery.s.applied),
      });
      arrows.push({ from: 'Log', to, sent: appended, arrives, tone: name });
    }
  }
  arrivals.sort((a, b) => a.t - b.t);

  const lanes = { Ann: 10, n1: 54, Log: 98, n2: 142, Ben: 186 };
  const faults = changes?.faults ?? [];
  const to = Math.max(1440 * MS, ...[...arrivals, ...faults].map(({ t }) => t + 2 * trip));
  const plan = { lanes, from: 1170 * MS, to, arrows, marks: [...marks, ...crashMarks(faults)] };
  const logged = (/** @type {number} */ t) =>
    marks
      .filter((mark) => mark.t <= t)
      .sort((a, b) => a.t - b.t)
      .map((mark) => mark.text);
  const run = claims(arrivals, plan, { opens, trip, stamps: {}, changes }, [
    ['Ann and Ben claim the name again, at almost the same time.', ({ t }) => !logged(t).length],
    [
      'This time the nodes send the claims to the log, and wait. Ann’s gets there first.',
      ({ t, winners }) => logged(t)[0] === 'Ann' && !winners.length,
    ],
    [
      'n1 sees Ann’s claim in its log, with no other before it. The name is hers.',
      ({ orders }) => orders.n1.startsWith('Ann'),
    ],
    [
      'n2 sees Ann’s claim before Ben’s, so it tells him that the name is taken.',
      ({ orders, losers }) => orders.n2 === 'Ann,Ben' && losers.join() === 'Ben',
    ],
  ]);
  return {
    ...run,
    faultsAt: (/** @type {number} */ t) => crashesAt(t, faults),
    ...inLab(trace, plan.from),
  };
}

/** Offers to crash the nodes that are running. @param {number} t @param {Fault[]} faults */
function crashesAt(t, faults) {
  const running = Object.keys(CLIENTS).filter((id) => !faults.some((one) => one.target === id && one.t <= t));
  return running.map((id) => crashOf(id, t));
}

/** @param {Fault[]} faults */
function crashMarks(faults) {
  const crashes = faults.filter(({ target }) => target in CLIENTS);
  return crashes.map(({ t, target }) => ({
    id: target,
    lane: target,
    t,
    text: 'crashed',
    tone: 'violation',
  }));
}

/** @param {string} client @param {string} node @param {number} sent @param {number} arrives */
function question(client, node, sent, arrives) {
  return { from: client, to: node, sent, arrives, text: 'ace?', tone: client };
}

/**
 * Adds the answers to a timeline: a node answers when its client's claim enters its order.
 * @param {Arrival[]} arrivals
 * @param {import('./timeline.js').Timeline & {arrows:import('./timeline.js').Arrow[]}} plan
 * @param {{opens:number, trip:number, stamps:Record<string, string>, changes?:import('./story.js').Changes}}
 *   details
 * @param {import('./story.js').Captions<State>} captions
 * @returns {import('./story.js').Run}
 */
function claims(arrivals, plan, { opens, trip, stamps, changes }, captions) {
  const answers = arrivals
    .filter(({ node, operation }) => operation === CLIENTS[node])
    .map(({ t, node, operation, known }) => {
      const hasWon = known.find((one) => one !== 'deposit') === operation;
      return { from: node, to: operation, sent: t, arrives: t + trip, tone: operation, hasWon };
    });
  const replies = answers.map(({ to, arrives, hasWon }) => {
    return { lane: to, t: arrives, text: hasWon ? '“yours”' : '“taken”', tone: to };
  });
  const orderAt = (/** @type {string} */ node, /** @type {number} */ t) =>
    arrivals.findLast((one) => one.node === node && one.t <= t)?.known ?? [];

  const stateAt = (/** @type {number} */ t) => {
    const told = answers.filter((one) => one.arrives <= t);
    return {
      t,
      orders: { n1: orderAt('n1', t).join(), n2: orderAt('n2', t).join() },
      winners: told.filter((one) => one.hasWon).map((one) => one.to),
      losers: told.filter((one) => !one.hasWon).map((one) => one.to),
    };
  };

  const whole = { ...plan, arrows: [...plan.arrows, ...answers], marks: [...(plan.marks ?? []), ...replies] };
  /** @type {import('./story.js').Run['draw']} */
  const draw = (t, size) => {
    const left = size.width / 2 - 178;
    const orders = Object.keys(CLIENTS).map((node, row) => {
      const y = size.height - 38 + 26 * row;
      const items = orderAt(node, t).map((operation, i) => {
        const text = operation === 'deposit' ? operation : `${operation} ${stamps[operation] ?? ''}`.trim();
        return pill({ x: left + 128 + 88 * i, y }, text, operation);
      });
      return s('g', {}, label({ x: left, y }, `${node}’s order`, 'start', 'muted'), ...items);
    });
    return canvas(size, timeline(whole, t, size.width), ...orders);
  };

  const times = [opens, ...whole.arrows.map((one) => one.arrives)].filter((t) => t >= opens);
  if (!changes) return { ...narrate(times, stateAt, captions), draw };
  return { ...narrateChanges([...times, plan.to], changes, outcomeOf(stateAt(plan.to))), draw };
}

/** @param {State} state @returns {import('./moment.js').Outcome} */
function outcomeOf({ orders, winners, losers }) {
  if (winners.length > 1) {
    const end = orders.n1 === orders.n2 ? 'agree on the order too late' : 'never agree on the order';
    return { kind: 'bad', says: `Both are told “yours”, and the nodes ${end}.` };
  }
  const heard = Object.values(CLIENTS).map((name) => {
    if (winners.includes(name)) return `${name} is told “yours”`;
    return losers.includes(name) ? `${name} is told “taken”` : `${name} gets no answer`;
  });
  return { kind: winners.length ? 'good' : 'none', says: `${heard.join(', and ')}.` };
}
