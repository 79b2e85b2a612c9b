// @ts-check
/** Two groups with their own clocks. The scene computes the timestamps, and the checker judges the reads. */

import { SECOND } from '../data/histories.js';
import { history } from './pictures.js';

/** Declared error of the clocks, duration of a request without commit wait, and pause, in seconds. */
const [ERROR, WORK, PAUSE] = [3, 1, 0.2];

/** @param {boolean[]} switches @returns {import('../data/histories.js').Held} */
function run([isFast, skipsWait]) {
  // A timestamp is the latest possible time. Commit wait lasts until the earliest one has passed it.
  const length = skipsWait ? WORK : 2 * ERROR,
    starts = [0, 1, 2].map((place) => place * (length + PAUSE)),
    stamps = starts.map((start, place) => start + ERROR + (isFast && place === 0 ? ERROR : 0));
  const operations = [
    { client: 'Ann', op: 'put', key: 'A', value: 1, answered: false },
    { client: 'Ben', op: 'put', key: 'B', value: 1, answered: false },
    { client: 'Ben', op: 'get', key: 'A', answered: true, answer: stamps[0] <= stamps[2] ? 1 : null },
  ].map((told, id) => ({
    ...told,
    id,
    start: starts[id] * SECOND,
    end: (starts[id] + length) * SECOND,
    outcome: /** @type {const} */ ('ok'),
    node: `at ${stamps[id].toFixed(1)}`,
  }));
  return { header: { object: 'kv' }, timed: true, whole: true, notes: [], operations };
}

/** @type {import('./course.js').Scene} */
export const COMMIT_WAIT = {
  title: 'Partitions and clocks',
  text: `A is in group 1, where Ann asks. B is in group 2, where Ben asks. Each request gets a timestamp from
    its group’s clock, which may be ${ERROR} s wrong. A read sees all writes with lower timestamps.`,
  ask: 'Group 1’s clock is fast. Can Ben miss Ann’s finished write?',
  answers: ['Never', 'Only without waiting', 'Always'],
  right: 1,
  todo: 'Skew the clock. Then turn commit wait off.',
  picture: history({
    held: run([]),
    switches: { labels: ['Clock 1 is fast', 'No commit wait'], run },
    words: ({ op, key, answer, node }) => [
      `${op === 'put' ? 'writes' : 'reads'} ${node}`,
      answer === null ? `no ${key}` : `${key} = 1`,
    ],
    model: 'linearizable',
    goal: 'no',
    says: { yes: '✓ The timestamps follow real time.', no: '✗ Ben misses a write that had finished.' },
  }),
  why: () => [
    `Ann’s timestamp was still in the future. With commit wait, Spanner and Synod answer only when it has
      certainly passed. That takes twice the clock error.`,
    `CockroachDB usually does not wait. It repeats a read that meets a slightly newer value, so Ben would
      see A. But a concurrent reader can still see B without A.`,
  ],
};
