// @ts-check
/**
 * Commit wait: two banks' clocks as intervals that slide along the axis of time. Times are in milliseconds.
 */

import { request } from '../data/request.js';
import { Stepper, sizeOf } from '../drawings/stepper.js';
import { s, update } from '../shell/dom.js';

/**
 * The response of `/api/commit-wait`.
 * @typedef {{intervals:number[][][], transfer_at:number, transfer_timestamp:number, replicated_at:number,
 *   answered_at:number, read_at:number, read_timestamp:number, is_stale:boolean}} Recording
 */

const ERROR_MS = 5;
const START_MS = 9;
const TICKS_MS = [0, 5, 10, 15, 20, 25, 30, 35];
const MARGIN = 22;

/** @type {import('./course.js').Scene} */
export const COMMIT_WAIT = {
  title: 'Commit wait',
  text: `Ann’s transfer gets its timestamp from bank 1’s clock, which is fast. She then calls Bob, whose read
    gets one from bank 2’s slow clock. A read sees the transactions with timestamps up to its own.`,
  ask: 'Can Bob miss the finished transfer?',
  answers: ['Never', 'Only if Ann is answered too soon', 'Always'],
  right: 1,
  todo: 'Trust the clocks first, and then let them admit their error.',
  picture: (box, callbacks) => {
    const choices = [
      { id: 'play', label: 'Trust the clocks', load: () => timeline(0) },
      { id: 'other', label: `Admit ±${ERROR_MS} ms, and wait`, load: () => timeline(ERROR_MS) },
    ];
    return new Stepper(box, { choices }, callbacks);
  },
  holds: ({ run }) => run.is_stale === (run.answered_at === run.replicated_at),
  why: ({ run }) => [
    run.is_stale
      ? 'Ann was answered while the timestamp was still in the future, so a later read could get a lower one.'
      : 'Ann was answered after the timestamp had certainly passed, so every later read gets a higher one.',
    `With **commit wait**, Spanner and Synod take the latest possible time as the timestamp, and answer when
      the earliest possible time has passed it. That takes twice the clock’s error.`,
  ],
};

/** @param {number} error that the clocks declare */
async function timeline(error) {
  /** @type {Recording} */ const run = await request('/api/commit-wait', { body: { error_ms: error } });
  const stamp = run.transfer_timestamp,
    source = error ? 'the latest possible time' : 'the time on its clock',
    result = run.is_stale
      ? `✗ That is before ${stamp}, so he misses`
      : `✓ That is after ${stamp}, so he sees`;
  const answer =
    run.answered_at > run.replicated_at
      ? [
          {
            t: run.replicated_at,
            text: `The transfer is stored, but ${stamp} may be in the future. Bank 1 waits.`,
          },
          {
            t: run.answered_at,
            text: `Bank 1’s whole interval has passed ${stamp}. It answers Ann, who calls Bob.`,
          },
        ]
      : [
          {
            t: run.answered_at,
            text: 'The transfer is stored. Bank 1 answers Ann at once, and she calls Bob.',
          },
        ];
  const events = [
    { t: START_MS, text: 'Bank 1’s clock is fast, and bank 2’s is slow. Neither knows the true time.' },
    { t: run.transfer_at, text: `Bank 1 stamps the transfer with ${source}: ${stamp}.` },
    ...answer,
    { t: run.read_at, text: `Bank 2 stamps Bob’s read with ${run.read_timestamp}. ${result} the transfer.` },
  ];
  const draw = (/** @type {HTMLElement} */ box, /** @type {number} */ t) => {
    if (box.clientWidth) update(box, drawing(run, t, sizeOf(box)));
  };
  return { events, pause: START_MS, draw, run };
}

/** @param {Recording} run @param {number} t @param {{width:number, height:number}} size */
function drawing(run, t, { width, height }) {
  const x = (/** @type {number} */ ms) => MARGIN + (ms / Math.max(...TICKS_MS)) * (width - 2 * MARGIN),
    rows = [0.24, 0.5].map((share) => share * height),
    clients = 0.77 * height,
    axis = height - 26;
  /** @param {number} ms @param {number} y @param {string} text @param {string} [anchor] */
  const label = (ms, y, text, anchor = 'middle') => s('text', { x: x(ms), y, 'text-anchor': anchor, text });
  /** @param {number} from @param {number} to @param {number} y @param {string} kind */
  const bar = (from, to, y, kind) =>
    s('rect', { class: kind, x: x(from), y: y - 12, width: Math.max(0, x(to) - x(from)), height: 24, rx: 4 });
  /** @param {number} ms @param {number} from @param {number} to */
  const line = (ms, from, to) => s('path', { d: `M${x(ms)} ${from}V${to}` });

  const clocks = run.intervals[Math.floor(t)].map(([earliest, latest], i) => {
    const middle = (earliest + latest) / 2,
      y = rows[i],
      reading = `Bank ${i + 1}: ${earliest === latest ? latest : `${earliest} to ${latest}`}`;
    return s(
      'g',
      { class: 'clock', transform: `translate(${x(t % 1) - x(0)})` },
      bar(earliest, latest, y, 'clock-interval'),
      s('circle', { cx: x(middle), cy: y, r: 17 }),
      s('path', {
        d: 'M0 2V-13',
        transform: `translate(${x(middle)} ${y}) rotate(${6 * (middle + (t % 1))})`,
      }),
      label(middle, y - 29, reading),
    );
  });
  const { transfer_timestamp: transfer, read_timestamp: read } = run,
    hasBegun = t >= run.transfer_at,
    hasRead = t >= run.read_at,
    waited = Math.min(t, run.answered_at);
  return s(
    'svg',
    { class: 'clocks', viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true' },
    s(
      'g',
      { class: 'clock-axis' },
      ...[...rows, axis].map((y) => s('path', { d: `M${MARGIN} ${y}H${width - MARGIN}` })),
      ...TICKS_MS.flatMap((ms) => [line(ms, axis, axis + 5), label(ms, axis + 16, ms ? `${ms}` : '0 ms')]),
    ),
    s(
      'g',
      { class: 'clock-now' },
      line(t, rows[0] - 17, axis),
      label(t + 0.4, axis - 12, `true time: ${Math.floor(t)}`, 'start'),
    ),
    s(
      'g',
      { class: 'clock-stamp', 'data-later': !hasBegun },
      line(transfer, 20, rows[1] + 20),
      label(transfer, 10, `transfer’s timestamp: ${transfer}`),
    ),
    s(
      'g',
      { class: 'clock-stamp', 'data-later': !hasRead, 'data-stale': run.is_stale },
      line(read, rows[1] - 17, rows[1] + 32),
      label(read, rows[1] + 42, `read’s timestamp: ${read}`),
    ),
    ...clocks,
    s(
      'g',
      { 'data-later': !hasBegun },
      label(run.transfer_at - 0.4, clients, 'Ann’s transfer', 'end'),
      bar(run.transfer_at, Math.min(t, run.replicated_at), clients, 'clock-work'),
      bar(run.replicated_at, waited, clients, 'clock-wait'),
      waited > run.replicated_at && label(run.replicated_at, clients + 22, 'commit wait', 'start'),
    ),
    s(
      'g',
      { 'data-later': !hasRead },
      bar(run.read_at, run.read_at + 1, clients, 'clock-work'),
      label(run.read_at + 1.4, clients, 'Bob’s read', 'start'),
    ),
  );
}
