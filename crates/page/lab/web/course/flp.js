// @ts-check
/** The step on the FLP result (Fischer, Lynch and Paterson, JACM 1985). */

import { DELIVERIES } from '../flp/game.js';
import { Schedule } from './schedule.js';

/** @type {import('./course.js').Step} */
export const FLP = {
  title: 'FLP: no protocol can promise to finish',
  words: `In an **asynchronous** system, a slow node looks like a crashed one. Fischer, Lynch and Paterson
    proved that no deterministic protocol can then guarantee a decision, if even one node may crash.`,
  scenes: [
    {
      title: 'The adversary',
      text: `Three nodes run Paxos. Each oval is a **configuration**: the state of all nodes and messages. It
        shows the decisions that some order of steps can still reach.`,
      ask: 'No message is lost, and nobody crashes. Can the network prevent a decision for ever?',
      answers: ['Yes', 'No, they decide at some time'],
      right: 0,
      todo: `Click steps on the right. Deliver ${DELIVERIES} messages, and keep both 0 and 1 possible.`,
      picture: (box, callbacks) => new Schedule(box, { goal: DELIVERIES, helper: 'adversary' }, callbacks),
      why: (_, delivered) => [
        `After ${delivered} messages, both decisions are still possible: the configuration is **bivalent**.`,
        `The proof shows that the network can delay any message until it leads to another bivalent
          configuration. So every message arrives, and nobody ever decides.`,
      ],
    },
    {
      title: 'The way out',
      text: `The adversary has kept Paxos undecided. Now one assumption changes: from here on, messages arrive
        before any timeout expires.`,
      ask: 'Is that enough for a decision?',
      answers: ['No, FLP rules it out', 'Only if a node crashes', 'Yes'],
      right: 2,
      todo: 'Press “Deliver on time”, or always click the top step: the oldest message.',
      picture: (box, callbacks) =>
        new Schedule(box, { goal: 'decided', first: 'adversary', helper: 'timely' }, callbacks),
      why: (view, delivered) => [
        `The nodes decided ${view.decided} after ${delivered} messages in total. A ballot succeeds if no
          higher one interrupts it.`,
        `Real systems assume that delays are bounded at least eventually (**partial synchrony**). Random
          choices are another way out: Ben-Or’s protocol decides with probability 1.`,
      ],
    },
  ],
  cost: 'Protocols guarantee that they never decide wrongly. That they decide soon depends on timing.',
  uses: 'The reason why Raft, Paxos, Zab and Viewstamped Replication need timeouts.',
};
