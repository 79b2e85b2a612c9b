// @ts-check
/** The graph of FLP as a picture of the course, with a goal. */

import { Game } from '../flp/game.js';

/** @typedef {import('../flp/game.js').Scheduler} Scheduler */
/**
 * @typedef {object} Plan
 * @property {number|'decided'} goal messages to deliver while both decisions stay possible, or a decision.
 *   Timeouts do not count, because a node that only retries would reach any number
 * @property {Scheduler} [first] plays before the reader
 * @property {Scheduler} [helper] plays for the reader, at the press of a button
 */

export class Schedule {
  /**
   * @param {HTMLElement} box
   * @param {Plan} plan
   * @param {import('../drawings/stepper.js').Callbacks} callbacks
   */
  constructor(box, plan, { done, showError }) {
    const { goal, helper } = plan;
    const moved = (/** @type {import('../flp/graph.js').View} */ view) => {
      const { delivered } = this.game,
        isWon = goal === 'decided' ? view.decided !== null : view.mark === 'bivalent' && delivered >= goal;
      if (isWon) done(view, delivered);
    };
    this.plan = plan;
    /** @type {Game} */ this.game = new Game(box, helper ? [helper] : [], { moved, showError });
  }

  async open() {
    await (this.plan.first ? this.game.play(this.plan.first) : this.game.load([]));
  }

  async show() {
    if (this.plan.helper) await this.game.play(this.plan.helper);
  }

  allow() {
    this.game.allow();
  }

  stop() {
    this.game.stop();
  }
}
