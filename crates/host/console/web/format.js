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
