// @ts-check
/** Scripts: their lines, the changes that clicks make, and their encoding in addresses. Pure functions. */

export const DEFAULT_SCRIPT = `synod-script 1
protocol raft
nodes 5
seed 7
for 8s
latency 20ms..60ms
election 500ms
heartbeat 150ms
disk 2ms..6ms
clients 2 every 700ms keys 3 mix put:3,get:2
at 2.5s crash leader
`;

/**
 * Returns the beginning of a script for three nodes. Their messages are so slow that each can be followed.
 * @param {string} protocol @param {number} [seconds] length of the run
 */
export const threeNodes = (protocol, seconds = 4) => `synod-script 1
protocol ${protocol}
nodes 3
seed 2
for ${seconds}s
latency 40ms..50ms
election 400ms
heartbeat 120ms
disk 10ms
`;

/** Three nodes of Raft, and Ann's first deposit. It is the first run that a visitor sees. */
export const THREE_NODES = `${threeNodes('raft')}at 700ms put Ann $100 on n1\n`;

/**
 * The same nodes, which notice faults only by their timeouts, as in the Raft paper. The slow clock keeps n3
 * out of the next election.
 */
export const TIMEOUTS_ONLY = `${THREE_NODES}detect 10s\nat 1s clock n3 rate 0.6\n`;

/** Returns the actions of a crash that loses all that was only in memory. @param {string} id */
export const powerCut = (id) => [`disk ${id} lose-unsynced`, `crash ${id}`];

/** Returns the actions of a crash that closes no connections, like a power failure. @param {string} id */
export const silentCrash = (id) => [`isolate ${id}`, `crash ${id}`, 'heal'];

/** Returns the script with one more line. @param {string} script @param {string} line */
export function withLine(script, line) {
  return `${script.replace(/\s+$/, '')}\n${line}\n`;
}

/** True if a script fixes every step, like a counterexample of `synod prove`. @param {string} [script] */
export const isSchedule = (script = '') => /^schedule /m.test(script);

/** True if all four protocols can run a script. @param {string} script */
export function isComparable(script) {
  return !isSchedule(script) && !/^protocol (single-paxos|eventual)\b/m.test(script);
}

/** Returns the script with another protocol. @param {string} script @param {string} protocol */
export function withProtocol(script, protocol) {
  const line = `protocol ${protocol}`;
  return /^protocol .*$/m.test(script)
    ? script.replace(/^protocol .*$/m, line)
    : script.replace(/^(synod-script .*)$/m, `$1\n${line}`);
}

/**
 * Returns the script without its line `number`, counted from 0. @param {string} script @param {number} number
 */
export function withoutLine(script, number) {
  return script
    .split('\n')
    .filter((_, i) => i !== number)
    .join('\n');
}

/**
 * Returns the timed lines of a script.
 * @param {string} script @returns {{number:number, t:number, time:string, what:string}[]}
 */
export function timed(script) {
  const found = [];
  for (const [number, line] of script.split('\n').entries()) {
    const match = /^\s*at\s+(\S+)\s+([^#]*?)\s*(#.*)?$/.exec(line);
    if (match) found.push({ number, t: nanoseconds(match[1]), time: match[1], what: match[2] });
  }
  return found.sort((a, b) => a.t - b.t);
}

/** Returns the script, extended to last at least until `ns`. @param {string} script @param {number} ns */
export function lasting(script, ns) {
  const length = /^[ \t]*for[ \t]+(\S+)/m.exec(script)?.[1];
  if (length && nanoseconds(length) >= ns) return script;
  const line = `for ${Math.ceil(ns / 1e9)}s`;
  return length ? script.replace(/^[ \t]*for[ \t]+\S+/m, line) : withLine(script, line);
}

/** Parses a duration such as `2.5s`; NaN if it is none. @param {string} text */
export function nanoseconds(text) {
  const match = /^([\d.]+)(ns|us|µs|ms|s|m)$/.exec(text);
  if (!match) return NaN;
  const unit = { ns: 1, us: 1e3, µs: 1e3, ms: 1e6, s: 1e9, m: 6e10 }[match[2]];
  return Number(match[1]) * Number(unit);
}

/** Views that an address can open. */
const PLACES = ['sim', 'compare', 'matrix', 'verdicts', 'transfer'];

/**
 * Splits an address into its view and its parameters. Chat programs change addresses: they write `&amp;` for
 * `&`, and encode characters that are already encoded. Both are reversed.
 * @param {string} fragment @returns {{place:string, told:Map<string, string>}}
 */
export function partsOf(fragment) {
  // The end of a sentence may have become part of the address.
  let text = fragment
    .replace(/^#/, '')
    .replaceAll('&amp;', '&')
    .replace(/[.,;:!)]+$/, '');
  // If every `%` is encoded and followed by another code, everything was encoded twice.
  if (!/%(?!25[0-9a-f]{2})/i.test(text)) text = text.replaceAll('%25', '%');
  if (!/[&=]/.test(text)) text = text.replace(/%26/g, '&').replace(/%3D/gi, '=');
  const [name, ...rest] = text.split('&'),
    place = name.replace(/%2F/gi, '/');
  const told = rest.map((part) => /** @type {[string, string]} */ (halves(part)));
  return { place, told: new Map(told) };
}

/** @param {string} part such as `t=2500` */
function halves(part) {
  const at = part.indexOf('=');
  return at < 0 ? [part, ''] : [part.slice(0, at), part.slice(at + 1)];
}

/**
 * Contents of an address: the view, and for simulated runs their script (`s`), the protocols (`p`, of
 * several), the hash of the run (`h`), the trace format (`v`), the moment (`t`, milliseconds), and the fault
 * that a run from the fault matrix is about (`f`). `damaged` is true if there is no such view, or if there is
 * a script that cannot be read.
 * @typedef {{place:string, script:string|null, damaged:boolean, protocols:string[], hash:string|null,
 * version:number|null,
 *   t:number|null, fault:string|null}} Address
 */

/** @param {string} fragment @returns {Address} */
export function readAddress(fragment) {
  const { place, told } = partsOf(fragment);
  const number = (/** @type {string} */ key) => {
    // Text after the link may have become part of it, such as a full stop.
    const value = parseFloat(told.get(key) ?? '');
    return Number.isFinite(value) ? value : null;
  };
  const text = told.get('s'),
    script = text === undefined ? null : scriptFrom(text),
    t = number('t');
  return {
    place: PLACES.includes(place) ? place : 'sim',
    script,
    damaged: !PLACES.includes(place) || (text !== undefined && script === null),
    protocols:
      unpack(told.get('p') ?? '')
        ?.split(',')
        .filter(Boolean) ?? [],
    hash: told.get('h') ?? null,
    version: number('v'),
    t: t === null ? null : t * 1e6,
    fault: told.get('f') ?? null,
  };
}

/** @param {{script:string, hash?:string|null, version?:number, t?:number|null, fault?:string|null}} run */
export function simAddress({ script, hash, version = 1, t, fault }) {
  const parts = ['#sim', `v=${version}`, `s=${pack(script)}`];
  if (hash) parts.push(`h=${hash}`);
  if (fault) parts.push(`f=${fault}`);
  if (t !== null && t !== undefined) parts.push(`t=${Math.round(t / 1e6)}`);
  return parts.join('&');
}

/**
 * The address that checks the operations of a run up to a moment. @param {{script:string, t:number|null}} run
 */
export function verdictsAddress({ script, t }) {
  return `#verdicts&v=1&s=${pack(script)}${t === null ? '' : `&t=${Math.round(t / 1e6)}`}`;
}

/** @param {{script:string, protocols:string[], t?:number|null}} runs */
export function compareAddress({ script, protocols, t }) {
  const moment = t === null || t === undefined ? '' : `&t=${Math.round(t / 1e6)}`;
  return `#compare&v=1&p=${protocols.join(',')}&s=${pack(script)}${moment}`;
}

/**
 * Encodes text for an address so that people can still read it: `+` is a space, `~` a new line.
 * @param {string} text
 */
export function pack(text) {
  return encodeURIComponent(text.trim())
    .replaceAll('~', '%7E')
    .replaceAll('%20', '+')
    .replaceAll('%0A', '~')
    .replaceAll('%3A', ':')
    .replaceAll('%2C', ',')
    .replaceAll('%3E', '>')
    .replaceAll('%7C', '|');
}

/** Decodes text that `pack` encoded. Returns null if it is damaged. @param {string} text */
export function unpack(text) {
  try {
    return decodeURIComponent(text.replaceAll('~', '%0A').replaceAll('+', '%20'));
  } catch {
    return null;
  }
}

/**
 * Decodes a script. Every script has spaces, and nearly every one has new lines. If their signs are missing,
 * a chat program has encoded them.
 * @param {string} text @returns {string|null}
 */
function scriptFrom(text) {
  const lines = text.includes('~') ? text : text.replace(/%7E/gi, '~'),
    words = lines.includes('+') ? lines : lines.replace(/%2B/gi, '+');
  const script = unpack(words);
  return script?.startsWith('synod-script') ? `${script}\n` : null;
}
