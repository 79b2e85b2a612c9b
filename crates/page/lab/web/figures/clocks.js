// @ts-check
/**
 * Commit wait: two banks' clocks as intervals that slide along the axis of time. Times are in milliseconds.
 */

import { request } from '../data/request.js';
import { s } from '../shell/dom.js';
import { narrate, narrateChanges, steps, story } from './story.js';

/**
 * The response of `/api/commit-wait`.
 * @typedef {{intervals:number[][][], transfer_at:number, transfer_timestamp:number, replicated_at:number,
 *   answered_at:number, read_at:number, read_timestamp:number, is_stale:boolean}} Recording
 */

const ERROR_MS = 5;
const START_MS = 9;
/** Actual errors of the banks' clocks, and the time from Ann's “done” to Bob's read. */
const TOLD = { skews_ms: [4, -4], call_ms: 3 };
/** The reader's faults: each moves a clock or delays the call by this much, up to a limit. */
const SHIFT_MS = 8;
const SKEW_MAX_MS = 12;
const CALL_MAX_MS = 19;

/** The axis covers at least these times, and has at most this many intervals. */
const AXIS_MS = [0, 35];
const INTERVALS_MAX = 7;
/** Room on the axis for the words after Bob's read. */
const READ_LABEL_MS = 11;
const MARGIN = 22;
/** Approximate width of a letter in a label. */
const LETTER = 7.3;

/** @typedef {Recording & {t:number}} State @typedef {typeof TOLD} Setting */

/** @param {State} state */
const isStamped = ({ t, transfer_at }) => t >= transfer_at;

export const COMMIT_WAIT = story({
  height: 250,
  choices: [
    clocks('Trust the clocks', 0, [
      [
        'Bank 1 stamps Ann’s transfer with the time on its clock: 14.',
        (s) => isStamped(s) && s.transfer_timestamp === 14,
      ],
      [
        'The transfer is stored. Ann gets her “done” at once, and phones Bob.',
        (s) => s.t >= s.answered_at && s.answered_at === s.replicated_at,
      ],
      [
        'Bank 2’s slow clock stamps Bob’s read with 11. That is before 14, so he misses the transfer.',
        (s) => s.t >= s.read_at && s.read_timestamp === 11 && s.is_stale,
      ],
    ]),
    clocks('Admit the uncertainty', ERROR_MS, [
      [
        'Bank 1 stamps Ann’s transfer with the upper end of its interval: 19.',
        (s) => isStamped(s) && s.transfer_timestamp === 19,
      ],
      [
        'The transfer is stored, but 19 may still be in the future. Bank 1 waits.',
        (s) => s.t >= s.replicated_at && s.intervals[s.t][0][0] <= 19,
      ],
      [
        'The whole interval has passed 19. Ann gets her “done”, and phones Bob.',
        (s) => s.t >= s.answered_at && s.intervals[s.t][0][0] > 19,
      ],
      [
        'Bank 2 stamps Bob’s read with 25. That is after 19, so he sees the money.',
        (s) => s.t >= s.read_at && s.read_timestamp === 25 && !s.is_stale,
      ],
    ]),
  ],
});

/**
 * @param {string} label @param {number} error that the clocks declare
 * @param {import('./story.js').Captions<State>} captions
 */
function clocks(label, error, captions) {
  const load = async (/** @type {import('./story.js').Changes=} */ changes) => {
    /** @type {Setting} */ const setting = changes?.faults.at(-1)?.action ?? TOLD;
    /** @type {Recording} */
    const run = await request('/api/commit-wait', { body: { error_ms: error, ...setting } });
    const times = steps(START_MS, run.read_at);
    const told = changes
      ? narrateChanges(times, changes, outcomeOf(run, setting, error))
      : narrate(times, (t) => ({ ...run, t }), [
          [
            'Bank 1’s clock is fast, and bank 2’s is slow. Neither knows the true time.',
            ({ t, intervals }) => intervals[t][0][0] + error > t && intervals[t][1][1] - error < t,
          ],
          ...captions,
        ]);
    /** @type {import('./story.js').Run['draw']} */ const draw = (t, size) => drawing(run, t, size);
    return { ...told, draw, faultsAt: () => faultsOf(setting) };
  };
  return { label, load };
}

/**
 * Returns the faults that the reader can add. Each holds from the start, and its action is the new setting.
 * @param {Setting} setting @returns {import('./story.js').Fault[]}
 */
function faultsOf({ skews_ms, call_ms }) {
  const shifts = skews_ms.flatMap((skew, i) =>
    [SHIFT_MS, -SHIFT_MS].map((by) => ({
      target: `b${i + 1}`,
      label: `Set bank ${i + 1}’s clock ${by > 0 ? 'ahead' : 'back'} by ${SHIFT_MS} ms`,
      action: { skews_ms: skews_ms.with(i, skew + by), call_ms },
    })),
  );
  const delay = {
    target: 'read',
    label: `Delay Bob’s read by ${SHIFT_MS} ms`,
    action: { skews_ms, call_ms: call_ms + SHIFT_MS },
  };
  return [...shifts, delay]
    .filter(({ action }) => action.call_ms <= CALL_MAX_MS && worstSkew(action) <= SKEW_MAX_MS)
    .map((fault) => ({ ...fault, t: START_MS }));
}

/** @param {Setting} setting */
function worstSkew({ skews_ms }) {
  return Math.max(...skews_ms.map(Math.abs));
}

/**
 * @param {Recording} run @param {Setting} setting @param {number} error that the clocks declare
 * @returns {import('./moment.js').Outcome}
 */
function outcomeOf({ transfer_timestamp: transfer, read_timestamp: read, is_stale }, setting, error) {
  const result = `Bob’s read at ${read} ${is_stale ? 'misses' : 'sees'} the transfer at ${transfer}`;
  if (is_stale) return { kind: 'bad', says: `${result}, because a clock is further off than it admits.` };
  if (worstSkew(setting) > error)
    return { kind: 'open', says: `${result}, but only by luck: a clock is further off than it admits.` };
  return { kind: 'good', says: `${result}, as it must while the clocks keep to their intervals.` };
}

/** Returns the ticks of an axis that has room for all readings of the clocks. @param {Recording} run */
function ticksOf({ intervals, read_at }) {
  const times = [...AXIS_MS, read_at + READ_LABEL_MS, ...intervals.slice(START_MS).flat(2)];
  const [first, last] = [Math.min(...times), Math.max(...times)];
  const step = last - first > 5 * INTERVALS_MAX ? 10 : 5;
  return steps(Math.floor(first / step), Math.ceil(last / step)).map((i) => i * step);
}

/** @param {Recording} run @param {number} t @param {{width:number, height:number}} size */
function drawing(run, t, { width, height }) {
  const ticks = ticksOf(run);
  const scale = (width - 2 * MARGIN) / (ticks[ticks.length - 1] - ticks[0]);
  const x = (/** @type {number} */ ms) => MARGIN + (ms - ticks[0]) * scale,
    rows = [0.26, 0.5].map((share) => share * height),
    clients = 0.755 * height,
    axis = height - 26;
  /** @param {number} ms @param {number} y @param {string} text @param {string} [anchor] */
  const label = (ms, y, text, anchor = 'middle') => {
    const length = text.length * LETTER;
    const before = { start: 0, middle: length / 2 }[anchor] ?? length;
    const inside = Math.max(before, Math.min(width - length + before, x(ms)));
    return s('text', { x: inside, y, 'text-anchor': anchor, text });
  };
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
      { class: 'clock', 'data-target': `b${i + 1}`, transform: `translate(${x(t % 1) - x(0)})` },
      s('rect', { class: 'grip', x: x(middle) - 22, y: y - 22, width: 44, height: 32 }),
      bar(earliest, latest, y, 'clock-interval'),
      s('circle', { cx: x(middle), cy: y, r: 13 }),
      s('path', {
        d: 'M0 2V-10',
        transform: `translate(${x(middle)} ${y}) rotate(${6 * (middle + (t % 1))})`,
      }),
      label(middle, y - 24, reading),
    );
  });
  const { transfer_timestamp: transfer, read_timestamp: read } = run,
    hasBegun = t >= run.transfer_at,
    hasRead = t >= run.read_at,
    waited = Math.min(t, run.answered_at);
  return s(
    'svg',
    { class: 'canvas clocks', viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true' },
    s(
      'g',
      { class: 'clock-axis' },
      ...[...rows, axis].map((y) => s('path', { d: `M${MARGIN} ${y}H${width - MARGIN}` })),
      ...ticks.flatMap((ms) => [line(ms, axis, axis + 5), label(ms, axis + 16, ms ? `${ms}` : '0 ms')]),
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
      line(read, rows[1] - 13, rows[1] + 20),
      label(read, rows[1] + 30, `read’s timestamp: ${read}`),
    ),
    ...clocks,
    s(
      'g',
      { 'data-later': !hasBegun },
      label(run.transfer_at - 0.4, clients, 'Ann’s transfer', 'end'),
      bar(run.transfer_at, Math.min(t, run.replicated_at), clients, 'clock-work'),
      bar(run.replicated_at, waited, clients, 'clock-wait'),
      waited > run.replicated_at && label(run.replicated_at + 0.3, clients, 'waits', 'start'),
    ),
    s(
      'g',
      { 'data-later': !hasRead, 'data-target': 'read' },
      s('rect', { class: 'grip', x: x(run.read_at), y: clients - 10, width: 80, height: 20 }),
      bar(run.read_at, run.read_at + 1, clients, 'clock-work'),
      label(run.read_at + 1.4, clients, 'Bob’s read', 'start'),
    ),
  );
}
