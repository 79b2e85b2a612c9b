// @ts-check
/** The step on the CAP theorem. */

import { Partition } from './partition.js';

/** @typedef {import('./course.js').Step} Step */

/** @type {Step} */
export const CAP = {
  title: 'CAP: a choice during a partition',
  words: `A **partition** splits the nodes into groups that cannot reach each other. While it lasts, a store
      can answer every client or be linearizable, but not both: this is the **CAP theorem**.`,
  scenes: [
    {
      text: `Two stores with three nodes each. Clients read and write at all of them, and then n1 is cut
        off.`,
      ask: 'Some clients can only reach n1. Which store still answers them?',
      answers: ['the linearizable one', 'the eventual one', 'both'],
      right: 1,
      todo: 'Press “Cut n1 off from the others”.',
      picture: (box, does) => new Partition(box, { levels: ['linearizable', 'eventual'] }, does),
      why: () => [
        `The linearizable store must ask a majority before it answers. n1 reaches only itself, so it
          refuses.`,
        `The eventual store answers from n1’s own copy. It does not see what the others write until the
          network heals.`,
      ],
    },
  ],
  cost: `Linearizable: no answers on the small side. Eventual: old answers, and conflicts to merge
    afterwards.`,
  uses: `Linearizable for money, locks and configuration. Eventual for feeds, shopping carts and counters of
    likes.`,
};
