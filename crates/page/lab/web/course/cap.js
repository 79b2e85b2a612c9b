// @ts-check
/** The step on the CAP theorem (Gilbert and Lynch, 2002). */

import { CHOICE } from '../cap/sides.js';
import { Stepper } from '../drawings/stepper.js';
import { partition } from './partition.js';

const ANSWERS = `If n1 answers, it is **available**, but Ann reads a stale value and withdraws the $100 again.
  After the partition, the two withdrawals **conflict**. The **last writer wins**, and the bank forgets that
  it paid Ben.`;
const REFUSES = `If n1 refuses, the store stays linearizable, and the $100 is paid once. But Ann gets only
  an error, although n1 is running.`;

/** @type {import('./course.js').Step} */
export const CAP = {
  title: 'CAP: a choice during a partition',
  words: `A **partition** splits the nodes into groups that cannot reach each other. While it lasts, a store
    can answer every client or be linearizable, but not both: this is the **CAP theorem**.`,
  scenes: [
    {
      title: 'Answer or refuse',
      text: `Ann and Ben share an account. Ben withdraws its last $100 on one side. On the other side, Ann
        asks n1 if the money is still there.`,
      ask: 'Can n1 find out that the money is gone?',
      answers: ['Yes, with exact clocks', 'Not before the partition heals'],
      right: 1,
      todo: 'Decide for n1, then heal the partition. Try both choices.',
      picture: (box, callbacks) => new Stepper(box, CHOICE, callbacks),
      holds: ({ calls: [, read], lost }) => (lost ? read.isStale && lost.client === 'Ben' : read.isRefused),
      why: ({ lost }) => (lost ? [ANSWERS, REFUSES] : [REFUSES, ANSWERS]),
    },
    {
      title: 'Many requests',
      text: `The same partition, with clients that read and write all the time. Each bar counts their
        requests.`,
      ask: 'Which clients of a linearizable store still get answers?',
      answers: ['those of n2 and n3', 'none', 'all'],
      right: 0,
      todo: 'Choose a model to start the partition. Compare them.',
      picture: partition,
      holds: ({ recordings: [{ cap }, ...weaker] }) =>
        cap.majority.refused < cap.majority.asked &&
        cap.minority.refused === cap.minority.asked &&
        weaker
          .slice(1)
          .every((/** @type {any} */ one) => !one.cap.minority.refused && one.cap.minority.stale),
      why: () => [
        'A linearizable store answers only on the side that has a majority. n1 refuses every request.',
        'The causal and the eventual store answer every request at n1, but with stale values.',
      ],
    },
  ],
  cost: `Linearizable: no answers on the small side. Eventual: old answers, and conflicts to merge
    afterwards.`,
  uses: `Linearizable for money, locks and configuration. Eventual for feeds, shopping carts and counters of
    likes.`,
};
