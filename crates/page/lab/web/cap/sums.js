// @ts-check
/** Sums and sentences about a partition at each consistency level. Pure functions. */

import { list } from '../data/words.js';

/**
 * @typedef {{puts:number, puts_refused:number, gets:number, gets_refused:number, gets_stale:number,
 * behind_ms:number}} SideStats
 * @typedef {{alone:SideStats, others:SideStats}} Slice
 * @typedef {{asked:number, refused:number, reads:number, stale:number, put_ms_p50:number, put_ms_p99:number,
 * get_ms_p50:number, get_ms_p99:number}} Side
 * @typedef {{level:string, calm:Side, minority:Side, majority:Side, convergence_ms:number|null,
 * messages_per_request:number, violations:string[]}} Sums
 * @typedef {{cap:Sums, split_ms:number, end_ms:number, slice_ms:number, slices:Slice[]}} Recording
 * @typedef {{alone:string, others:string[]}} Names
 * @typedef {'alone'|'others'} SideName
 * @typedef {{value:number, text:string, second?:boolean, upto?:number}} Bar
 * @typedef {{id:string, title:string, about:string, kind:string, most:number, rows:Bar[][]}} Measure
 */

const NONE = { puts: 0, puts_refused: 0, gets: 0, gets_refused: 0, gets_stale: 0, behind_ms: 0 };
const COUNTS = /** @type {const} */ (['puts', 'puts_refused', 'gets', 'gets_refused', 'gets_stale']);

/** Adds stats. @param {SideStats[]} stats @returns {SideStats} */
function sum(stats) {
  const all = { ...NONE };
  for (const one of stats) for (const key of COUNTS) all[key] += one[key];
  return all;
}

/**
 * Adds the stats of one side between two slices. @param {Recording} recording @param {SideName} side
 * @param {number} from @param {number} to
 */
export function sumOf({ slices }, side, from, to) {
  return sum(slices.slice(Math.round(from), Math.round(to)).map((slice) => slice[side]));
}

/**
 * Returns the number of writes that the other side has accepted since the partition began. No message crosses
 * the partition, so this side has seen none of them.
 * @param {Recording} recording @param {SideName} side @param {number} to number of slices since the start
 */
export function unseen(recording, side, to) {
  const other = side === 'alone' ? 'others' : 'alone',
    { puts, puts_refused } = sumOf(recording, other, recording.split_ms / recording.slice_ms, to);
  return puts - puts_refused;
}

/**
 * Divides the requests of one side in a slice: refused; answered without writes that had been acknowledged
 * before; answered completely.
 * @param {Recording} recording @param {SideName} side @param {number} i
 */
export function partsOf(recording, side, i) {
  const stats = recording.slices[i][side],
    refused = stats.puts_refused + stats.gets_refused,
    stale = unseen(recording, side, i + 1) ? stats.gets - stats.gets_refused : stats.gets_stale;
  return { fresh: stats.puts + stats.gets - refused - stale, stale, refused };
}

/** Returns a percentage. @param {number} part @param {number} whole */
export function share(part, whole) {
  return whole > 0 ? Math.min(100, (100 * part) / whole) : 0;
}

/** Formats a percentage, so that 0% and 100% are exact. @param {number} part @param {number} whole */
function percent(part, whole) {
  const rounded = Math.round(share(part, whole));
  if (part < whole && rounded === 100) return '>99%';
  return part > 0 && rounded === 0 ? '<1%' : `${rounded}%`;
}

/** @param {number} ms */
export function time(ms) {
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`;
  return ms < 10 && ms > 0 ? `${ms.toFixed(1)} ms` : `${Math.round(ms)} ms`;
}

/**
 * Describes the answers of one side. @param {string} who @param {SideStats} stats
 * @param {boolean} many true if `who` is plural
 */
function answers(who, stats, many) {
  const asked = stats.puts + stats.gets,
    refused = stats.puts_refused + stats.gets_refused,
    s = many ? '' : 's';
  if (asked === 0) return `${who} get${s} no requests.`;
  if (refused === 0) return `${who} answer${s} all ${asked} requests.`;
  if (refused === asked) return `${who} refuse${s} all ${asked} requests.`;
  if (stats.gets_refused === 0 && stats.puts_refused === stats.puts)
    return `${who} refuse${s} all ${refused} writes and answer${s} all reads.`;
  return `${who} refuse${s} ${refused} of ${asked} requests.`;
}

/** @param {Recording} recording @param {SideName} side @param {string} who @param {number} to */
export function sideSays(recording, side, who, to) {
  const stats = sumOf(recording, side, recording.split_ms / recording.slice_ms, to),
    missed = unseen(recording, side, to),
    isRead = stats.gets > stats.gets_refused;
  const lacks =
    isRead && missed
      ? ` ${side === 'alone' ? 'Its' : 'Their'} reads miss ${missed} writes of the other side.`
      : '';
  return `${answers(who, stats, side === 'others')}${lacks}`;
}

/** Describes a level up to a moment. @param {Recording} recording @param {number} t @param {Names} names */
export function laneSays(recording, t, names) {
  const split = recording.split_ms / recording.slice_ms,
    now = t / recording.slice_ms;
  if (now <= split) {
    const all = [sumOf(recording, 'alone', 0, now), sumOf(recording, 'others', 0, now)];
    return answers('All members', sum(all), true);
  }
  const parts = [
    sideSays(recording, 'alone', names.alone, now),
    sideSays(recording, 'others', 'The others', now),
  ];
  if (t >= recording.end_ms) parts.push(converges(recording.cap.convergence_ms));
  return parts.join(' ');
}

/** @param {number|null} ms */
function converges(ms) {
  if (ms === null) return 'One minute after the partition, the members still differ.';
  return `All members have the same data ${time(ms)} after the partition.`;
}

/** Summarises all levels in a paragraph. @param {Recording[]} recordings */
export function capSays(recordings) {
  const levels = (/** @type {(side:Side) => boolean} */ is) =>
    list(recordings.filter(({ cap }) => is(cap.minority)).map(({ cap }) => cap.level));
  const [none, reads, all] = [
    levels((side) => side.refused === side.asked),
    levels((side) => side.refused > 0 && side.refused < side.asked),
    levels((side) => side.refused === 0),
  ];
  const median = (/** @type {(side:Side) => boolean} */ is) =>
    recordings.filter(({ cap }) => is(cap.minority)).map(({ cap }) => cap.calm.put_ms_p50);
  const slow = median((side) => side.refused > 0),
    quick = median((side) => side.refused === 0);
  const price = slow.length && quick.length && Math.min(...slow) > Math.max(...quick);
  return [
    none && `Without contact to a majority, a ${none} member refuses all requests.`,
    reads && `A ${reads} member still answers reads, but with old data, and refuses writes.`,
    all &&
      `With ${all} consistency, members accept reads and writes on both sides, but neither side sees the ` +
        'other’s writes.',
    price &&
      `The strong levels also cost time without faults: the median write took ${time(Math.min(...slow))} ` +
        `with a quorum, and ${time(Math.max(...quick))} without.`,
  ]
    .filter(Boolean)
    .join(' ');
}

/**
 * Returns the bars of the chart for each level. @param {Recording[]} recordings @param {Names} names
 * @returns {Measure[]}
 */
export function capMeasures(recordings, names) {
  const sides = /** @type {const} */ (['alone', 'others']),
    at = { alone: names.alone, others: 'the others' };
  const refused = recordings.map(({ cap }) =>
    sides.map((side) => {
      const { refused, asked } = side === 'alone' ? cap.minority : cap.majority,
        text = asked
          ? `${percent(refused, asked)} at ${at[side]} (${refused} of ${asked})`
          : `no requests at ${at[side]}`;
      return { value: share(refused, asked), second: side === 'others', text };
    }),
  );
  const missed = recordings.map((recording) =>
    sides.map((side) => {
      const value = unseen(recording, side, recording.slices.length);
      return { value, second: side === 'others', text: `${value} at ${at[side]}` };
    }),
  );
  const latency = recordings.map(({ cap: { calm } }) => [
    {
      value: calm.put_ms_p50,
      upto: calm.put_ms_p99,
      text: `write: ${time(calm.put_ms_p50)}, p99 ${time(calm.put_ms_p99)}`,
    },
    {
      value: calm.get_ms_p50,
      upto: calm.get_ms_p99,
      second: true,
      text: `read: ${time(calm.get_ms_p50)}, p99 ${time(calm.get_ms_p99)}`,
    },
  ]);
  const same = recordings.map(({ cap: { convergence_ms: ms } }) => [
    { value: ms ?? Infinity, text: ms === null ? 'over a minute' : time(ms) },
  ]);
  return [
    measure('refused', 'Refused requests', 'during the partition', 'bad', refused, 100),
    measure(
      'unseen',
      'Writes not yet seen',
      'accepted on the other side during the partition',
      'old',
      missed,
    ),
    measure('latency', 'Latency', 'without faults: median (bar) and 99th percentile (line)', 'wait', latency),
    measure('convergence', 'Time to convergence', 'until all members have the same data', 'wait', same),
  ];
}

/**
 * @param {string} id @param {string} title @param {string} about @param {string} kind @param {Bar[][]} rows
 * @param {number} [most] @returns {Measure}
 */
function measure(id, title, about, kind, rows, most) {
  const values = rows.flat().map((bar) => bar.upto ?? bar.value);
  return { id, title, about, kind, rows, most: most ?? Math.max(1, ...values.filter(Number.isFinite)) };
}
