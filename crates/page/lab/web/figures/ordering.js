// @ts-check
/** Ann and Ben claim the same name. Lamport timestamps order their claims, and then a Raft log does. */

import { request } from '../data/request.js';
import { threeNodes } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { s } from '../shell/dom.js';
import { canvas, label, pill } from './signs.js';
import { MS, crashOf, inLab, withChanges } from './simulation.js';
import { narrate, narrateChanges, story } from './story.js';
import { timeline } from './timeline.js';

/**
 * A node learns of an operation: the deposit, or the claim of Ann or Ben. `known` is its order afterwards.
 * @typedef {{t:number, node:string, operation:string, known:string[]}} Arrival
 * @typedef {{t:number, orders:Record<string, string>, winners:string[], losers:string[]}} State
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

async function byTimestamps() {
  /** @type {(Arrival & {counter:number, origin:string})[]} */ const events = await request('/api/lamport');
  // The schedule has an order, but no times.
  const arrivals = events.map((event, i) => ({ ...event, t: i + 1 }));
  const made = arrivals.filter(({ node, origin }) => node === origin);
  const stamps = Object.fromEntries(made.map((one) => [one.operation, `${one.counter}.${one.origin}`]));
  const trip = 0.6;

  const messages = made.flatMap(({ t, node, operation }) =>
    arrivals
      .filter((one) => one.operation === operation && one.node !== node)
      .map((one) => ({
        from: node,
        to: one.node,
        sent: t,
        arrives: one.t,
        text: operation === 'deposit' ? operation : '',
        tone: operation,
      })),
  );
  const questions = made
    .filter(({ operation, node }) => operation === CLIENTS[node])
    .map(({ t, node, operation }) => question(operation, node, t - trip, t));
  const plan = {
    lanes: { Ann: 10, n1: 62, n2: 124, Ben: 176 },
    from: 0.5,
    to: 6.5,
    arrows: [...messages, ...questions],
    marks: made.map(({ t, node, operation }) => ({
      lane: node,
      t,
      text: stamps[operation],
      tone: operation,
    })),
  };

  return claims(arrivals, plan, { opens: 2.2, trip, stamps }, [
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
  const crashes = faults.map(({ t, target }) => ({ lane: target, t, text: 'crashed', tone: 'violation' }));
  const to = Math.max(1440 * MS, ...[...arrivals, ...faults].map(({ t }) => t + 2 * trip));
  const plan = { lanes, from: 1170 * MS, to, arrows, marks: [...marks, ...crashes] };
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
  const running = Object.keys(CLIENTS).filter((id) => !crashes.some(({ lane }) => lane === id));
  return {
    ...run,
    faultsAt: (/** @type {number} */ t) => running.map((id) => crashOf(id, t)),
    ...inLab(trace, plan.from),
  };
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
function outcomeOf({ winners, losers }) {
  const heard = Object.values(CLIENTS).map((name) => {
    if (winners.includes(name)) return `${name} is told “yours”`;
    return losers.includes(name) ? `${name} is told “taken”` : `${name} gets no answer`;
  });
  return { kind: winners.length ? 'good' : 'none', says: `${heard.join(', and ')}.` };
}
