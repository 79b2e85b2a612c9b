// @ts-check
/**
 * FLP: the user schedules the messages of Paxos, and tries to prevent a decision. The address contains the
 * schedule.
 */

import { partsOf, unpack } from '../data/script.js';
import { h } from '../shell/dom.js';
import { pushAddress } from '../shell/past.js';
import { Game } from './game.js';

const ABOUT = `Three nodes run Paxos to agree on 0 or 1, and you choose each step in the graph. No message is
  lost, and no node crashes. But without a bound on delays, nobody can tell a slow node from a crashed one.
  Fischer, Lynch and Paterson proved in 1985 that some schedule then never decides.`;
const SEARCH = `A configuration is the state of all nodes, with the messages in flight. The search tries every
  order of these messages and their answers, and one new ballot after each step. For Paxos, more timeouts lead
  to no other decision. With random coins (Ben-Or), the nodes decide with probability 1. To see that in a
  terminal: `;

/** @param {string} fragment such as `#flp&d0,w1` */
export function scheduleOf(fragment) {
  const text = unpack([...partsOf(fragment).told.keys()].join(',')) ?? '';
  return text.split(',').filter((step) => /^[dw]\d+$/.test(step));
}

export class Flp {
  /** @param {HTMLElement} box @param {(why:string) => void} complain */
  constructor(box, complain) {
    this.box = box;
    this.figure = h('div', { class: 'lab-figure' });
    this.game = new Game(this.figure, ['adversary', 'timely'], { moved: () => this.#moved(), complain });
    this.game.allow();
  }

  /** @param {string[]} steps */
  async show(steps) {
    if (!this.box.firstChild)
      this.box.append(
        h(
          'header',
          { class: 'page-head' },
          h('p', { class: 'eyebrow', text: 'The FLP impossibility' }),
          h('h1', { text: 'Prevent Paxos from deciding' }),
          h('p', { text: ABOUT }),
        ),
        this.figure,
        h('p', { class: 'quiet-text flp-note' }, SEARCH, h('code', { text: 'synod flp' })),
      );
    await this.game.load(steps);
  }

  #moved() {
    const address = this.game.lab();
    if (!this.box.hidden && address !== location.hash) pushAddress(address);
  }
}
