// @ts-check
/** The two tables of the course: consensus protocols, and ways to commit atomically. */

import { algorithms, overview } from '../compare/compare.js';
import { request } from '../data/request.js';
import { duration } from '../data/words.js';
import { APPROACHES, outcomeOf, transferAddress } from '../transfer/recording.js';

/** @typedef {import('./run.js').Callbacks} Callbacks */

/** The chapter's table: the users and the key idea of each protocol. */
export class Protocols {
  /** @param {HTMLElement} box */
  constructor(box) {
    box.replaceChildren(algorithms(false));
  }

  async open() {}
  allow() {}
  stop() {}
  lab() {
    return '#compare';
  }
}

const WAYS = /** @type {Record<string, [string, string]>} */ ({
  '2pc': ['All or nothing, and isolated', 'Blocks while its coordinator is down'],
  '2pc-replicated': ['Does not block while a majority runs', 'Needs three nodes'],
  '3pc': ['Does not block after a crash', 'One bank can commit and the other abort during a partition'],
  saga: [
    'No locks: the accounts stay available',
    'Every step needs a compensation; readers see half-done work',
  ],
  avoid: ['Simple and fast', 'Both accounts must be in one system, which is not always possible'],
});
/** The coordinator is down for 3 s. @type {import('../transfer/recording.js').Fault[]} */
const FAULTS = [
  { at: 70e6, kind: 'crash', whom: 'c' },
  { at: 3.07e9, kind: 'start', whom: 'c' },
];
const UNTIL_NS = 5e9;

/** The approaches with pros, cons, and what was measured. */
export class Costs {
  /** @param {HTMLElement} box @param {Callbacks} callbacks */
  constructor(box, callbacks) {
    this.box = box;
    this.callbacks = callbacks;
    this.allowed = false;
  }

  async open() {
    try {
      this.answer = await request('/api/transfer', {
        body: { faults: FAULTS, refused: false, until: UNTIL_NS },
      });
      this.#draw();
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
    }
  }

  allow() {
    this.allowed = true;
    this.#draw();
  }

  stop() {}

  #draw() {
    const of = (/** @type {string} */ id) =>
      this.answer?.recordings.find((/** @type {any} */ one) => one.recording.protocol === id);
    // The figures would give the answer away.
    const figures = (/** @type {any} */ one) =>
      one && this.allowed
        ? [String(one.cost.messages), `${this.#answerMs(one.cost)} ms`, lockedFor(one.recording)]
        : ['?', '?', '?'];
    const head = [
      'Approach',
      'Advantage',
      'Disadvantage',
      'Messages with banks',
      'Answer after',
      'Locked if the coordinator is down for 3 s',
    ];
    const rows = Object.entries(WAYS).map(([id, words]) => [APPROACHES[id][0], ...words, ...figures(of(id))]);
    this.box.replaceChildren(overview(head, rows));
  }

  /** Time until the client has its answer, without faults. @param {{delays:number, syncs:number}} cost */
  #answerMs({ delays, syncs }) {
    return (delays * this.answer.latency + syncs * this.answer.sync) / 1e6;
  }

  lab() {
    return transferAddress(FAULTS, false);
  }
}

/** Time for which accounts were locked. @param {import('../transfer/recording.js').Recording} recording */
function lockedFor(recording) {
  const { locked } = outcomeOf(recording, UNTIL_NS);
  return locked ? duration(locked) : 'never';
}
