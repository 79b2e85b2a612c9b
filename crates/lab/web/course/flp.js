// @ts-check
/** The step on the FLP result. */

import { Schedule } from './schedule.js';

/** @typedef {import('./course.js').Step} Step */

/** @type {Step} */
export const FLP = {
  title: 'FLP: no protocol can promise to finish',
  words: `Without clocks, a slow node looks like a crashed one. Fischer, Lynch and Paterson proved in 1985
      that then no deterministic protocol can guarantee a decision, if a single node may crash.`,
  scenes: [
    {
      text: `n1 wants 0, n2 wants 1, and n3 helps. They run Paxos, and you are the network: you choose which
        message arrives next.`,
      ask: 'No message is lost and nobody crashes. Can you keep them from deciding forever?',
      answers: ['Yes', 'No, they decide at some time'],
      right: 0,
      todo: `Drag messages to their receivers, and stay undecided for 12 moves. A red message fixes the
        result. “Time out” makes a node retry.`,
      picture: (box, does) => new Schedule(box, { goal: 12 }, does),
      why: (_, moves) => [
        `You kept them undecided for ${moves} moves, and could go on: there is always an order of messages
          that leaves both results possible.`,
        `Real networks are not that hostile. With **random timeouts** the nodes decide after a short time,
          almost always.`,
      ],
    },
  ],
  cost: 'Protocols guarantee that they never decide wrongly. That they decide soon depends on timing.',
  uses: 'The reason why every consensus protocol has timeouts.',
};
