// @ts-check
/** A lock with a lease, whose holder is paused. The checker decides if the file is safe. */

import { SECOND } from '../data/histories.js';
import { history } from './pictures.js';

/** @typedef {import('../data/histories.js').Operation} Operation */

/**
 * @param {number} id @param {string} client @param {[number, number]} time in seconds
 * @param {Partial<Operation> & {op:string}} told @returns {Operation}
 */
function operation(id, client, [start, end], told) {
  const time = { start: start * SECOND, end: end * SECOND };
  return { id, client, key: 'file', ...time, outcome: 'ok', answered: false, ...told };
}

/** Ann is paused after she has got the lock, for longer than her lease. */
const PAUSE = operation(4, 'Ann', [1, 6], { op: 'pause', outcome: 'fail' });
const HELD = {
  header: { object: 'lock' },
  timed: true,
  whole: true,
  notes: [],
  operations: [
    operation(0, 'Ann', [0, 1], { op: 'acquire', answered: true, answer: 1 }),
    operation(1, 'Ben', [3, 4], { op: 'acquire', answered: true, answer: 2 }),
    operation(2, 'Ben', [4.5, 5.5], { op: 'use', value: 2 }),
    operation(3, 'Ann', [6, 7], { op: 'use', value: 1 }),
  ],
};

/** @type {import('./course.js').Scene} */
export const PAUSED_HOLDER = {
  title: 'A lock whose holder is paused',
  text: `Programs elect a leader too: whoever gets a **lock** leads. It has a **lease**, so that it is free
    again after a crash. Ann was paused for longer than her lease, so Ben got the lock. Then Ann goes on, and
    tries to overwrite his work.`,
  ask: 'Can the lock service prevent this?',
  answers: ['Yes, it tells Ann in time', 'Yes, with a longer lease', 'No'],
  right: 2,
  todo: 'Each new holder gets a larger number, its token. Let the file refuse smaller ones.',
  picture: history({
    held: HELD,
    idle: [PAUSE],
    words: ({ op, answer }) => {
      if (op === 'pause') return ['paused', ''];
      return op === 'acquire'
        ? ['locks', `token ${answer}`]
        : ['writes', answer === false ? 'refused' : 'done'];
    },
    model: 'linearizable',
    goal: 'yes',
    says: {
      yes: '✓ Ann’s late write is refused. Ben’s work is safe.',
      no: '✗ Ann no longer had the lock, and has overwritten Ben’s work.',
    },
    verb: {
      label: 'The file refuses old tokens',
      change: (held) => {
        Object.assign(held.operations[3], { answered: true, answer: false });
      },
    },
  }),
  why: () => [
    'A paused process notices nothing. Its last request can also be late on the network.',
    `So the file itself decides: it remembers the largest **fencing token** that it has seen, and refuses
      smaller ones. Raft does the same with its terms.`,
  ],
};
