// @ts-check
/** Damage and repairs in the live cluster. A repair can end within one frame, so its steps are kept. */

import { clock, duration, sentence } from '../data/words.js';
import { h } from '../shell/dom.js';

/**
 * `stage` is a key of `STAGES`, and `note` the member's own description.
 * @typedef {{n:string, t:number, stage:string, note?:string}} Step
 */

/** Maximum number of steps in memory. Older ones are dropped. */
const STEPS_MAX = 300;
/** Maximum number of steps that are listed for a member. */
const LISTED_MAX = 4;
/** Time for which a node is marked after its repair, in nanoseconds. */
const REPAIRED_SHOWN_NS = 30e9;

/** The mark on the node and the explanation of each stage. @type {Record<string, [string, string]>} */
const STAGES = {
  rot: ['bit flipped', 'A stored bit flips, unnoticed.'],
  damaged: ['repairing', 'It finds the damage, and stops serving.'],
  repaired: ['repaired', 'It is intact, and serves again.'],
  ended: ['', 'The process ends before the repair. It checks its files after the next start.'],
};

export class Repairs {
  constructor() {
    /** @type {Step[]} */ this.steps = [];
  }

  /** Records an event. Returns true if it belongs to a repair. @param {any} e */
  record(e) {
    if (e.k === 'disk' && e.op in STAGES) return this.#add(e, e.op);
    if (e.k !== 'note' && e.k !== 'process') return false;
    const last = this.#last(e.n, e.t);
    if (!last || last.stage === 'ended') return false;
    if (e.k === 'process') return !e.running && !isFinal(last) && this.#add(e, 'ended');
    // A member describes each step in its next note.
    if (last.note) return false;
    last.note = e.text;
    return true;
  }

  /** Returns the mark of a node at a moment, or an empty text. @param {string} id @param {number} t */
  markAt(id, t) {
    const last = this.#last(id, t);
    return !last || (isFinal(last) && t - last.t > REPAIRED_SHOWN_NS) ? '' : STAGES[last.stage][0];
  }

  /** Returns the steps of a member's latest repair. @param {string} id */
  latest(id) {
    const own = this.steps.filter((step) => step.n === id);
    return own.slice(own.slice(0, -1).findLastIndex(isFinal) + 1).slice(-LISTED_MAX);
  }

  /** @param {string} id @param {number} t */
  #last(id, t) {
    return this.steps.findLast((step) => step.n === id && step.t <= t);
  }

  /** @param {any} e @param {string} stage */
  #add({ n, t }, stage) {
    this.steps.push({ n, t, stage });
    if (this.steps.length > STEPS_MAX) this.steps.shift();
    return true;
  }
}

/** Lists the steps of a repair. @param {Step[]} steps */
export function repairList(steps) {
  const items = steps.map(({ t, stage, note }, i) =>
    h(
      'li',
      { key: `${t} ${stage}`, 'data-stage': stage },
      h('strong', { text: i ? `${duration(t - steps[i - 1].t)} later: ` : `At ${clock(t, 1)}: ` }),
      STAGES[stage][1],
      note && h('small', { text: `${sentence(note.split('. ')[0])}.`, title: note }),
    ),
  );
  return h('ol', { class: 'repair', 'aria-live': 'polite' }, ...items);
}

/** @param {Step} step */
function isFinal({ stage }) {
  return stage === 'repaired' || stage === 'ended';
}
