// @ts-check
/** A simulated cluster in a figure: the state that its captions are about, and that its drawing shows. */

import { requestsOf } from '../data/requests.js';
import { lasting, powerCut, simAddress, timed, withoutLine } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { entryState, view } from '../data/view.js';
import { scriptTime, summary } from '../data/words.js';
import { messageFaults, narrate, narrateChanges } from './story.js';

/**
 * @typedef {import('../data/trace.js').TraceEvent} Event
 * @typedef {import('../data/requests.js').Request} Request
 * @typedef {import('./story.js').Changes} Changes
 * @typedef {import('./story.js').Fault} Fault
 * @typedef {{index:number, term:number, value:string, state:'memory'|'disk'|'committed'}} Entry
 * @typedef {{id:string, role:string, term:number, timer:number, isCutOff:boolean, log:Entry[]}} Member
 * @typedef {{text:string, tone:string, index?:number, isRoutine?:boolean}} Label `index` is that of an entry
 *   in the message. A routine message leaves no trace
 * @typedef {Label & {id:string, from:string, to:string, term:number, t:number, end:number, isLost:boolean}}
 *   Message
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
 * @property {(state:State) => import('./moment.js').Outcome} outcome of a variation
 * @property {(moment:number) => string} [linesAt] the fault that the figure's slider moves
 * @property {(state:State, size:import('./figure.js').Size, plan:Plan) => Element} draw
 */

export const MS = 1e6;
/** Time for which a message is drawn that is lost when it is sent. */
const LOST_NS = 45 * MS;

/** Time for which a variation runs after the reader's last fault, and the least of it that is played. */
const AFTER_NS = 2000 * MS;
const PLAYED_NS = 150 * MS;
const DELAY = '500ms';

/**
 * Returns a choice that runs a script.
 * @param {string} label
 * @param {Plan} plan
 * @returns {import('./story.js').Choice}
 */
export function choice(label, plan) {
  return { label, load: (changes) => simulate(plan, changes) };
}

/**
 * Runs a script.
 * @param {Plan} plan
 * @param {Changes} [changes]
 * @returns {Promise<import('./story.js').Run>}
 */
export async function simulate(plan, changes) {
  const opens = plan.opensMs * MS;
  const moved = changes?.moment === undefined ? '' : plan.linesAt?.(changes.moment);
  const script = changes ? withChanges(plan.script + moved, changes, opens) : plan.script;
  const trace = await Trace.whole(script);
  const events = trace.events();
  const trip = (plan.tripMs ?? 0) * MS;
  const requests = requestsOf(trace);
  const messages = events.flatMap(
    (e) => (e.k === 'send' && messageOf(trace, e, plan.labels ?? [], opens)) || [],
  );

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
      messages: messages.filter((one) => one.t <= t),
      asked: requests.filter((one) => one.t - trip <= t),
      answered: requests.filter((one) => one.end + trip <= t),
    };
  };

  const trips = requests.flatMap((one) => [one.t - trip, one.end + trip]);
  const times = [opens, ...events.map((e) => e.t), ...trips].filter((t) => t >= opens && t <= trace.until);
  const outcomeAt = (/** @type {number} */ t) => plan.outcome(stateAt(t));
  const told = changes ? untilSettled(times, outcomeAt, changes) : narrate(times, stateAt, plan.captions);
  const ends = Number(told.captions.at(-1)?.t);
  // Messages that leave at the very end would only cover the result.
  const shownAt = (/** @type {number} */ t) => {
    const state = stateAt(t);
    const covers = (/** @type {Message} */ one) =>
      one.end > ends && one.t >= ends - (changes ? PLAYED_NS : 0);
    return { ...state, messages: state.messages.filter((one) => !covers(one)) };
  };
  return {
    ...told,
    draw: (t, size) => plan.draw(shownAt(t), size, plan),
    faultsAt: (t) => faultsOf(shownAt(t), opens),
    ...inLab(trace, opens),
  };
}

/**
 * Returns a script with the reader's faults. Before a choice is made, they replace the faults of its story.
 * @param {string} script @param {Changes} changes @param {number} opens
 */
export function withChanges(script, { faults, isChosen }, opens) {
  const untold = timed(script).filter(
    ({ t, what }) => !isChosen && t > opens && /^(crash|restart|isolate|heal|timeout)\b/.test(what),
  );
  const numbers = untold.map(({ number }) => number).sort((a, b) => b - a);
  const whole = numbers.reduce(withoutLine, script) + linesOf(faults);
  return lasting(whole, Math.max(opens, ...timed(whole).map(({ t }) => t)) + AFTER_NS);
}

/** Each fault comes just after all that is shown at its time. @param {Pick<Fault, 't'|'action'>[]} faults */
export function linesOf(faults) {
  return faults.map(({ t, action }) => at(scriptTime(t + 1), ...action)).join('');
}

/** Returns the link to a run, and the lab's words for its end. @param {Trace} trace @param {number} t */
export function inLab(trace, t) {
  const { script, protocol } = trace.header;
  return { lab: simAddress({ script, t }), inLab: summary(view(trace, trace.until), protocol) };
}

/** @param {string} id @param {number} t @returns {Fault} */
export function crashOf(id, t) {
  return { t, target: id, label: `Crash ${id}`, action: powerCut(id) };
}

/**
 * Returns a variation that ends when its outcome changes no more.
 * @param {number[]} times @param {(t:number) => import('./moment.js').Outcome} outcomeAt @param {Changes}
 *   changes
 */
function untilSettled(times, outcomeAt, changes) {
  const moments = [...new Set(times)].sort((a, b) => a - b);
  const outcome = outcomeAt(Number(moments.at(-1)));
  const settled = moments[moments.findLastIndex((t) => outcomeAt(t).says !== outcome.says) + 1];
  const last = Math.max(moments[0], ...changes.faults.map(({ t }) => t));
  const ends = Math.max(settled, last) + PLAYED_NS;
  return narrateChanges([...moments.filter((t) => t < ends), ends], changes, outcome);
}

/**
 * A message that has arrived can still be lost: the run goes back to it.
 * @param {State} state
 * @param {number} opens
 */
function faultsOf({ t, nodes, messages }, opens) {
  const ofNodes = nodes.map(({ id, role }) =>
    role === 'crashed'
      ? { t, target: id, label: `Restart ${id}`, action: [`restart ${id}`] }
      : crashOf(id, t),
  );
  const ofMessages = messages
    .filter((one) => !one.isLost && (!one.isRoutine || t < one.end))
    .reverse()
    .flatMap(({ id, text, from, to, t: sentAt }) =>
      messageFaults(Math.max(opens, sentAt), id, `“${text}” from ${from} to ${to}`, (kind) => [
        kind === 'lose' ? `lose ${id}` : `delay ${id} ${DELAY}`,
      ]),
    );
  return [...ofNodes, ...ofMessages];
}

/** @param {Member} node */
export const leads = (node) => node.role === 'leader';

/** True if a write has been acknowledged to its client. @param {State} state @param {string} value */
export const isDone = ({ answered }, value) => answered.some((one) => one.value === value && !one.isRefused);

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
  return name === 'AppendEntries' && { text: 'heartbeat', tone: 'leader', isRoutine: true };
}

/** Labels a message with the last entry that it carries. @type {Labeller} */
export function entries({ detail }, sender) {
  const [, after, count] = /after (\d+)@\d+, (\d+) entr/.exec(detail) ?? [];
  const carried = sender.log.find((one) => one.index === Number(after) + Number(count));
  return !!carried && { text: carried.value, tone: 'leader', index: carried.index };
}

/**
 * Returns a message that has a label and ends after the opening.
 * @param {Trace} trace @param {Event} e @param {Labeller[]} labels @param {number} opens
 * @returns {Message|undefined}
 */
function messageOf(trace, e, labels, opens) {
  const fate = trace.ends.get(e.m);
  const end = e.lost ? e.t + LOST_NS : (fate?.t ?? trace.until);
  if (end <= opens) return undefined;

  const nodes = new Map(membersAt(trace, e.t).map((node) => [node.id, node]));
  const sender = /** @type {Member} */ (nodes.get(e.from));
  const label = labels.map((labeller) => labeller(e, sender)).find(Boolean);
  if (!label || nodes.get(e.to)?.role === 'crashed') return undefined;

  const isLost = !!e.lost || fate?.k === 'drop';
  // A message that the reader loses is dropped at once, but needs time to be seen.
  const shownEnd = isLost ? Math.max(end, e.t + LOST_NS) : end;
  return {
    ...label,
    id: `m${e.m}`,
    from: e.from,
    to: e.to,
    term: sender.term,
    t: e.t,
    end: shownEnd,
    isLost,
  };
}

/** @param {Trace} trace @param {number} t @returns {Member[]} */
function membersAt(trace, t) {
  const { nodes, cuts } = view(trace, t);
  return nodes.map((n) => {
    const log = n.log
      .filter(([index]) => n.up || index <= n.durable)
      .map(([index, term, label]) => ({
        index,
        term,
        value: label.split('=').at(-1) ?? label,
        state: entryState(n, index),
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
