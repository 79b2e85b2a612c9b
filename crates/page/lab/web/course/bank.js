// @ts-check
/** A transfer of $100 between two banks in the course. Plans have times in milliseconds. */

import { request } from '../data/request.js';
import { Stepper, sizeOf, verb } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';
import { Ladder, withoutSilence } from '../transfer/ladder.js';
import {
  HAPPENS,
  captionsOf,
  messagesOf,
  outcomeOf,
  spansOf,
  transferAddress,
} from '../transfer/recording.js';
import { faultMenu } from '../transfer/transfer.js';

/** @typedef {import('../transfer/recording.js').Fault} Fault */
/** @typedef {import('../transfer/recording.js').Recording} Recording */
/**
 * @typedef {object} Plan
 * @property {string} protocol
 * @property {Fault[]} [faults]
 * @property {boolean} [refused] true if the account to credit does not exist
 * @property {boolean} [isBrief] leaves out the messages that `OMITTED` names
 * @property {number} pause end of the first play
 * @property {number} end end of the recording
 */
/** @typedef {Awaited<ReturnType<typeof transfer>>} Run */

export const OMITTED = 'Not drawn: retries, the banks’ questions, and most of Raft.';

const MS = 1e6;
/** Maximum number of the reader's faults. A further one replaces the oldest. */
const FAULTS_MAX = 8;

/** Records a transfer. @param {Plan} plan @param {import('../transfer/ladder.js').Inject} [inject] */
export async function transfer({ protocol, faults = [], refused = false, isBrief, pause, end }, inject) {
  const until = end * MS,
    body = { faults: faults.map((one) => ({ ...one, at: one.at * MS })), refused, until, only: protocol },
    /** @type {{recordings:{recording:Recording}[]}} */ answer = await request('/api/transfer', { body }),
    [{ recording }] = answer.recordings;
  if (isBrief) recording.events = recording.events.filter(isEssential);
  const knots = withoutSilence(messagesOf(recording), until);
  /** @type {Ladder|undefined} */ let ladder;
  const draw = (/** @type {HTMLElement} */ box, /** @type {number} */ t) => {
    const { width, height } = sizeOf(box);
    if (!width) return;
    if (ladder?.layout.width !== width || ladder.layout.height !== height) {
      ladder = new Ladder(recording, { width, height, knots, inject });
      box.replaceChildren(ladder.box);
    }
    ladder.moveTo(t);
  };
  return {
    events: captionsOf(recording, until),
    pause: pause * MS,
    lab: transferAddress(body.faults, refused),
    draw,
    recording,
    spans: spansOf(recording, until),
    outcome: outcomeOf(recording, until),
  };
}

/** @param {Recording['events'][0]} e @param {number} at @param {Recording['events']} all */
function isEssential(e, at, all) {
  if (e.kind !== 'send' || e.what === 'AppendEntries') return true;
  const first = all.findIndex((one) => one.what === e.what && one.who === e.who && one.to === e.to);
  return e.what !== 'Ask' && at === first;
}

/** A transfer into which the reader injects faults. */
export class Bank extends Stepper {
  /**
   * @param {HTMLElement} box @param {{protocol:string, end:number, won?:(run:Run) => boolean}} goal
   * @param {import('../drawings/stepper.js').Callbacks & {announce:(text:string) => void}} callbacks
   */
  constructor(box, { protocol, end, won }, callbacks) {
    /** @type {Fault[]} */ let faults = [];
    /** @type {import('../transfer/ladder.js').Inject} */
    const menu = (whom, t, at) => faultMenu(whom, t, at, (one) => add({ ...one, at: one.at / MS }));
    const load = () => transfer({ protocol, faults, pause: faults.at(-1)?.at ?? end, end }, menu),
      choice = { id: 'faults', label: '', load };
    const change = (/** @type {Fault[]} */ next) => {
      faults = next.slice(-FAULTS_MAX);
      this.choose(choice);
    };
    const add = (/** @type {Fault} */ fault) => change([...faults, fault]);
    const done = (/** @type {Run} */ run, /** @type {number} */ t) =>
      won?.(run) ? callbacks.done(run, t) : callbacks.announce(`Not yet. ${run.outcome.says}`);
    super(box, { choices: [choice] }, { ...callbacks, done });
    const form = faultForm(protocol === 'none' ? 'Client' : 'Coordinator', end, add);
    this.verbs.replaceChildren(form);
    this.verbs.after(verb('anew', 'Reset', () => change([])));
  }
}

/**
 * The same as a click on a line, for the keyboard and for exact times.
 * @param {string} coordinator its name @param {number} end @param {(fault:Fault) => void} inject
 */
function faultForm(coordinator, end, inject) {
  const pick = (/** @type {string} */ name, /** @type {Record<string, string>} */ options) =>
    h(
      'select',
      { name, 'aria-label': name },
      ...Object.entries(options).map(([value, text]) => h('option', { value, text })),
    );
  const onsubmit = (/** @type {Event} */ e) => {
    e.preventDefault();
    const told = new FormData(form);
    const [whom, kind, at] = ['machine', 'fault', 'time'].map((name) => String(told.get(name)));
    inject(/** @type {Fault} */ ({ at: Number(at), kind, whom }));
  };
  const form = h(
    'form',
    { class: 'fault-form', onsubmit },
    pick('machine', { c: coordinator, b1: 'Bank 1', b2: 'Bank 2' }),
    pick('fault', { ...HAPPENS, heal: 'reconnects' }),
    h('input', { name: 'time', type: 'number', min: 0, max: end, value: 0, 'aria-label': 'time in ms' }),
    'ms',
    h('button', { type: 'submit', class: 'verb', text: 'Add' }),
  );
  return form;
}
