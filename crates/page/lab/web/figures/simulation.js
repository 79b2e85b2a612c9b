// @ts-check
/** A simulated cluster in a figure: the state that its captions are about, and that its drawing shows. */

import { requestsOf } from '../data/requests.js';
import { simAddress } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { narrate } from './story.js';

/**
 * @typedef {import('../data/trace.js').TraceEvent} Event
 * @typedef {import('../data/requests.js').Request} Request
 * @typedef {{index:number, term:number, value:string, state:'memory'|'disk'|'committed'}} Entry
 * @typedef {{id:string, role:string, term:number, timer:number, isCutOff:boolean, log:Entry[]}} Member
 * @typedef {{text:string, tone:string, index?:number}} Label `index` is that of an entry in the message
 * @typedef {Label & {from:string, to:string, t:number, end:number, isLost:boolean}} Message
 * @typedef {(send:Event, sender:Member) => Label|false} Labeller returns false for messages that it omits
 */
/**
 * @typedef {object} State
 * @property {number} t
 * @property {Member[]} nodes
 * @property {Member} n1
 * @property {Member} n2
 * @property {Member} n3
 * @property {Message[]} messages the labelled ones that were sent since the opening
 * @property {Request[]} asked requests that have left their clients
 * @property {Request[]} answered requests whose responses have reached their clients
 */
/**
 * @typedef {object} Plan
 * @property {string} script
 * @property {number} opensMs
 * @property {number} [tripMs] time that is drawn for the way between a client and its node
 * @property {Labeller[]} [labels]
 * @property {import('./story.js').Captions<State>} captions
 * @property {(state:State, size:import('./figure.js').Size, plan:Plan) => Element} draw
 */

export const MS = 1e6;
/** Time for which a message is drawn that is lost when it is sent. */
const LOST_NS = 45 * MS;

/** Runs a script. @param {Plan} plan @returns {Promise<import('./story.js').Run>} */
export async function simulate(plan) {
  const trace = await Trace.whole(plan.script);
  const events = trace.events();
  const opens = plan.opensMs * MS;
  const trip = (plan.tripMs ?? 0) * MS;
  const requests = requestsOf(trace);
  const messages = events.flatMap((e) => messageOf(trace, e, plan.labels ?? []) ?? []);

  /** @param {number} t @returns {State} */
  const stateAt = (t) => {
    const nodes = membersAt(trace, t);
    const [n1, n2, n3] = nodes;
    return {
      t,
      nodes,
      n1,
      n2,
      n3,
      messages: messages.filter((one) => one.end > opens && one.t <= t),
      asked: requests.filter((one) => one.t - trip <= t),
      answered: requests.filter((one) => one.end + trip <= t),
    };
  };

  const trips = requests.flatMap((one) => [one.t - trip, one.end + trip]);
  const times = [opens, ...events.map((e) => e.t), ...trips].filter((t) => t >= opens && t <= trace.until);
  const told = narrate(times, stateAt, plan.captions);
  const ends = Number(told.captions.at(-1)?.t);
  /** @type {import('./story.js').Run['draw']} */
  const draw = (t, size) => {
    const state = stateAt(t);
    // Messages that leave at the very end would only cover the result.
    return plan.draw({ ...state, messages: state.messages.filter((one) => one.t < ends) }, size, plan);
  };
  return {
    ...told,
    draw,
    lab: simAddress({ script: plan.script, t: opens }),
  };
}

/** Returns the entry with a value, if the node's log has one. @param {Member} node @param {string} value */
export function entry({ log }, value) {
  return log.find((one) => one.value === value);
}

/** Returns the value of a node's last committed write. @param {Member} node */
export function stored({ log }) {
  return log.findLast((one) => one.state === 'committed' && one.value !== 'no-op')?.value;
}

/**
 * Returns the messages that a node has sent with a text.
 * @param {State} state
 * @param {string} from
 * @param {string} text
 */
export function sent({ messages }, from, text) {
  return messages.find((one) => one.from === from && one.text === text);
}

/** Returns lines of a script. @param {string} time @param {string[]} actions */
export function at(time, ...actions) {
  return actions.map((action) => `at ${time} ${action}\n`).join('');
}

/** @type {Labeller} */
export function votes({ name, detail }) {
  if (name === 'RequestVote') return { text: 'Vote for me', tone: 'candidate' };
  return name === 'Vote' && yesOrNo(detail);
}

/** Labels the answer to a request for a vote or a pre-vote. @param {string} detail */
export function yesOrNo(detail) {
  return /granted/.test(detail) ? { text: 'Yes', tone: 'committed' } : { text: 'No', tone: 'violation' };
}

/** @type {Labeller} */
export function heartbeats({ name }) {
  return name === 'AppendEntries' && { text: 'heartbeat', tone: 'leader' };
}

/** Labels a message with the last entry that it carries. @type {Labeller} */
export function entries({ detail }, sender) {
  const [, after, count] = /after (\d+)@\d+, (\d+) entr/.exec(detail) ?? [];
  const carried = sender.log.find((one) => one.index === Number(after) + Number(count));
  return !!carried && { text: carried.value, tone: 'leader', index: carried.index };
}

/** @param {Trace} trace @param {Event} e @param {Labeller[]} labels @returns {Message|undefined} */
function messageOf(trace, e, labels) {
  if (e.k !== 'send') return undefined;
  const nodes = new Map(membersAt(trace, e.t).map((node) => [node.id, node]));
  const label = labels
    .map((labeller) => labeller(e, /** @type {Member} */ (nodes.get(e.from))))
    .find(Boolean);
  if (!label || nodes.get(e.to)?.role === 'crashed') return undefined;

  const fate = trace.ends.get(e.m);
  const end = e.lost ? e.t + LOST_NS : (fate?.t ?? trace.until);
  return { ...label, from: e.from, to: e.to, t: e.t, end, isLost: !!e.lost || fate?.k === 'drop' };
}

/** @param {Trace} trace @param {number} t @returns {Member[]} */
function membersAt(trace, t) {
  const { nodes, cuts } = view(trace, t);
  return nodes.map((n) => {
    // A crash makes a node forget what is committed, but the figure keeps showing it.
    const committed = n.up
      ? n.committed
      : trace.events().findLast((e) => e.k === 'state' && e.n === n.id && e.s.up && e.t <= t)?.s.committed;
    const log = n.log
      .filter(([index]) => n.up || index <= n.durable)
      .map(([index, term, label]) => ({
        index,
        term,
        value: label.split('=').at(-1) ?? label,
        state: /** @type {Entry['state']} */ (
          index <= committed ? 'committed' : index <= n.durable ? 'disk' : 'memory'
        ),
      }));
    // The paper has no pre-vote, so a node counts as a candidate only once it asks for real votes.
    const hasTimedOut = n.role === 'candidate' && n.pre;
    const timeout = Number(n.deadline) - Number(n.deadlineFrom);
    return {
      id: n.id,
      role: !n.up ? 'crashed' : hasTimedOut ? 'follower' : n.role,
      term: n.epoch,
      timer: hasTimedOut || !timeout ? 0 : Math.max(0, (Number(n.deadline) - t) / timeout),
      isCutOff: nodes.every((other) => other === n || cuts.has(`${n.id}>${other.id}`)),
      log,
    };
  });
}
