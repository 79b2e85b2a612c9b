// @ts-check
/** A transfer of $100 between two banks, into which the reader injects faults. */

import { h, put, update } from '../shell/dom.js';
import { toast } from '../shell/notices.js';
import { Ladder, withoutSilence } from '../transfer/ladder.js';
import { HAPPENS, messagesOf, record, transferAddress } from '../transfer/recording.js';
import { faultMenu } from '../transfer/transfer.js';

/** @typedef {import('../transfer/recording.js').Fault} Fault */
/** @typedef {{protocol:string, isWon?:(ladder:Ladder) => boolean}} Goal */

const MS = 1e6;
const UNTIL_MS = 1600;
/** Maximum number of the reader's faults. A further one replaces the oldest. */
const FAULTS_MAX = 8;

export class Bank {
  /** @param {HTMLElement} box @param {Goal} goal @param {import('./challenges.js').Report} report */
  constructor(box, goal, report) {
    this.goal = goal;
    this.report = report;
    /** @type {Fault[]} */ this.faults = [];
    /** @type {import('../transfer/recording.js').Recording|null} */ this.recording = null;

    this.says = h('p', { class: 'run-says', role: 'status' });
    this.drawing = h('div', { class: 'run-body' });
    const form = faultForm(goal.protocol === 'none' ? 'Client' : 'Coordinator', (fault) => this.#add(fault));
    form.append(
      h('button', { type: 'button', class: 'verb', text: 'Start again', onclick: () => this.open() }),
    );
    box.replaceChildren(this.says, this.drawing, form);
    new ResizeObserver(() => this.#draw()).observe(this.drawing);
  }

  /** @param {Fault[]} [faults] */
  async open(faults = []) {
    const { protocol, isWon } = this.goal;
    this.faults = faults;
    const answer = await record({ faults, refused: false, until: UNTIL_MS * MS, only: protocol }).catch(
      (error) => toast(error.message),
    );
    if (!answer || faults !== this.faults) return;

    this.recording = answer.recordings[0].recording;
    const ladder = this.#draw();
    if (!ladder || !faults.length || !isWon) this.report('open', faults);
    else this.report(isWon(ladder) ? 'won' : 'missed', faults);
  }

  lab() {
    return transferAddress(this.faults, false, this.goal.protocol);
  }

  /** @param {Fault} fault */
  #add(fault) {
    this.open([...this.faults, fault].slice(-FAULTS_MAX));
  }

  #draw() {
    const { clientWidth: width, clientHeight: height } = this.drawing;
    if (!this.recording || !width) return null;

    const ladder = new Ladder(this.recording, {
      width,
      height,
      knots: withoutSilence(messagesOf(this.recording), UNTIL_MS * MS),
      inject: (whom, t, at) => faultMenu(whom, t, at, (fault) => this.#add(fault)),
    });
    ladder.moveTo(ladder.until);
    update(this.drawing, ladder.box);
    put(this.says, { text: ladder.outcome.says });
    return ladder;
  }
}

/**
 * The same as a click on a line, for the keyboard and for exact times.
 * @param {string} coordinator its name @param {(fault:Fault) => void} inject
 */
function faultForm(coordinator, inject) {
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
    inject(/** @type {Fault} */ ({ at: Number(at) * MS, kind, whom }));
  };
  const form = h(
    'form',
    { class: 'fault-form', onsubmit },
    pick('machine', { c: coordinator, b1: 'Bank 1', b2: 'Bank 2' }),
    pick('fault', { ...HAPPENS, heal: 'reconnects' }),
    h('input', { name: 'time', type: 'number', min: 0, max: UNTIL_MS, value: 0, 'aria-label': 'time in ms' }),
    'ms',
    h('button', { type: 'submit', class: 'verb', text: 'Add' }),
  );
  return form;
}
