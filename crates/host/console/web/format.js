/** Numbers and times as text. */

/** @param {number} value */
export const number = (value) => value.toLocaleString('en');

/** @param {number} value @param {string} one @param {string} [many] */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

/** Rounds a measurement. @param {number} value */
export const short = (value) => number(Number(value.toFixed(value < 1 ? 2 : value < 10 ? 1 : 0)));

/** @param {number} bytes */
export function size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(1, bytes)) / 10));
  return `${short(bytes / 1024 ** power)}\u00a0${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`;
}

/** @type {[number, string][]} */
const UNITS = [
  [86_400_000, 'days'],
  [3_600_000, 'h'],
  [60_000, 'min'],
  [1_000, 's'],
];

/** @param {number} ms */
export function duration(ms) {
  const [length, unit] = UNITS.find(([length, unit]) => ms >= (unit === 's' ? 1 : 2) * length) ?? [1, 'ms'];
  return `${short(Math.max(0, ms) / length)}\u00a0${unit}`;
}

/** @type {Record<string, number>} */
const EXACT_UNITS = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

/** Returns a time without rounding, as the command line takes it. @param {number} ms */
export function exactDuration(ms) {
  const unit = Object.keys(EXACT_UNITS).find((unit) => ms % EXACT_UNITS[unit] === 0) ?? 'ms';
  return ms / EXACT_UNITS[unit] + unit;
}

/** Reverses `exactDuration`. @param {string} text */
export function parseDuration(text) {
  const [, amount, unit] = /^\s*(\d*\.?\d+)\s*(ms|s|m|h)\s*$/.exec(text) ?? [];
  const ms = Math.round(Number(amount) * EXACT_UNITS[unit]);
  if (!ms)
    throw new Error(`“${text}” is not a time. Enter a number and a unit, such as 500ms, 30s, 5m or 2h.`);
  return ms;
}

/** Returns a local time, with its date unless that is today. @param {number} ms since 1970 */
export function time(ms) {
  // This locale writes ISO 8601.
  const [date, clock] = new Date(ms).toLocaleString('sv').split(' ');
  return date === new Date().toLocaleDateString('sv') ? clock : `${date} ${clock}`;
}

/** Makes a sentence of a member's message. @param {string} text */
export function sentence(text) {
  return text
    .replace(/^etcdserver: /, '')
    .replace(/^[a-z](?=[a-z]* )/, (first) => first.toUpperCase())
    .replace(/[^.?]$/, '$&.');
}

/** Returns a lease's id as the command line writes it. @param {string} id */
export const leaseName = (id) => BigInt(id).toString(16);
