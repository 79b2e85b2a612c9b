// @ts-check
/** The eleven steps of the course. */

import { CAP } from './cap.js';
import { CONSENSUS, LINEARIZABLE, WEAKER } from './consistency.js';
import { ELECTION, REPLICATION, RULES } from './consensus.js';
import { FLP } from './flp.js';
import { OTHERS } from './protocols.js';
import { Real } from './real.js';
import { TRANSFER } from './transactions.js';

/** @typedef {import('./course.js').Step} Step */

/** @type {Step} */
const FOR_REAL = {
  title: 'For real',
  words: `So far the clusters were simulated, with the code that also runs on real machines. Now there are
      real processes, real disks and real messages.`,
  scenes: [
    {
      text: `Each node is a process of its own. A click on the leader ends its process at once (kill -9).`,
      ask: 'The leader’s process is killed. How long does the cluster need to replace it?',
      answers: ['a few seconds at most', 'about a minute', 'until somebody restarts it'],
      right: 0,
      todo: 'Click the leader to kill its process.',
      picture: (box, callbacks) => new Real(box, callbacks),
      why: (_, ms) => [
        ms > 0
          ? `After ${ms} ms the others had a new leader. Click the crashed node to start it again.`
          : 'The others elect a new leader after an election timeout, as in the simulated runs.',
        `A killed process is milder than a power failure: the operating system still writes its cached data to
          disk. A simulated crash also loses what was not synced.`,
      ],
    },
  ],
  cost: 'Three machines instead of one.',
  uses: 'Synod speaks the API of etcd. Programs that use etcd can use this cluster.',
};

/** @type {Step[]} */
export const STEPS = [
  CONSENSUS,
  LINEARIZABLE,
  WEAKER,
  CAP,
  ELECTION,
  REPLICATION,
  RULES,
  OTHERS,
  FLP,
  TRANSFER,
  FOR_REAL,
];
