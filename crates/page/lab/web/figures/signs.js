// @ts-check
/** The signs that all drawings of the essay share. Coordinates are in pixels. */

import { s } from '../shell/dom.js';

/**
 * A colour, by its name in `figures.css`. Ann, Ben and the values of Paxos have their own.
 * @typedef {'text'|'muted'|'leader'|'candidate'|'committed'|'violation'|string} Tone
 * @typedef {{x:number, y:number}} Point
 */

/** Approximate width of a letter in a pill. */
const LETTER = 7.8;

/**
 * Returns a drawing. Its narration says the same to a screen reader.
 * @param {import('./figure.js').Size} size @param {import('../shell/dom.js').Child[]} children
 */
export function canvas({ width, height }, ...children) {
  return s('svg', { class: 'canvas', viewBox: `0 0 ${width} ${height}`, 'aria-hidden': 'true' }, ...children);
}

/**
 * @param {Point} at @param {string} text
 * @param {string} [looks] classes: `small`, `strong`, and `start` or `end` instead of a centred text
 * @param {Tone} [tone]
 */
export function label({ x, y }, text, looks = '', tone = 'text') {
  return s('text', { x, y, class: `label ${looks}`, 'data-tone': tone, text });
}

/** @param {string} text */
export function pillWidth(text) {
  return text.length * LETTER + 14;
}

/**
 * Returns a text in a rounded box: a message, a value or a verdict.
 * @param {Point} at @param {string} text @param {Tone} tone @param {''|'solid'|'dashed'} [looks]
 */
export function pill(at, text, tone, looks = '') {
  const width = pillWidth(text);
  return s(
    'g',
    { class: `pill ${looks}`, 'data-tone': tone, transform: moved(at) },
    s('rect', { x: -width / 2, y: -11, width, height: 22, rx: 11 }),
    s('text', { text }),
  );
}

/**
 * Returns a pill that says whether a property holds.
 * @param {Point} at
 * @param {string} name
 * @param {boolean} holds
 */
export function verdict(at, name, holds) {
  return holds ? pill(at, `✓ ${name}`, 'committed') : pill(at, `✗ not ${name}`, 'violation');
}

/** @param {Point} from @param {Point} to @param {Tone} [tone] @param {''|'dashed'|'faint'} [looks] */
export function line(from, to, tone = 'muted', looks = '') {
  return s('path', { class: `line ${looks}`, 'data-tone': tone, d: `M${from.x} ${from.y}L${to.x} ${to.y}` });
}

/** Returns an invisible band that makes a line easier to hit. @param {Point} from @param {Point} to */
export function grip(from, to) {
  return s('path', { class: 'grip', d: `M${from.x} ${from.y}L${to.x} ${to.y}` });
}

/** @param {Point} from @param {Point} to @param {Tone} tone */
export function arrow(from, to, tone) {
  const angle = (Math.atan2(to.y - from.y, to.x - from.x) * 180) / Math.PI;
  return s(
    'g',
    { class: 'arrow', 'data-tone': tone },
    line(from, to, tone),
    s('path', { class: 'head', d: 'M1 0l-9 -4.500v9z', transform: `${moved(to)} rotate(${angle})` }),
  );
}

/** Returns the zigzag of a partition. @param {Point} from @param {Point} to */
export function crack(from, to) {
  const length = distance(from, to);
  const angle = (Math.atan2(to.y - from.y, to.x - from.x) * 180) / Math.PI;
  return s('path', {
    class: 'line crack',
    'data-tone': 'violation',
    d: `M0 0${'l4 -4l8 8l4 -4'.repeat(Math.round(length / 16))}`,
    transform: `${moved(from)} rotate(${angle})`,
  });
}

/** @param {Point} at @param {string} name */
export function person(at, name) {
  return s(
    'g',
    { class: 'person', 'data-tone': name, transform: moved(at) },
    s('circle', { cx: -17, cy: -6, r: 5.5 }),
    s('path', { d: 'M-27 10a10 9 0 0 1 20 0z' }),
    label({ x: -2, y: 2 }, name, 'strong start', name),
  );
}

/**
 * @typedef {object} Disc
 * @property {string} id
 * @property {number} r
 * @property {string} [role] `leader`, `candidate` and `crashed` each have a shape of their own
 * @property {Tone} [tone] instead of the colour of the role
 * @property {string} [inside] text below the name
 * @property {number} [timer] share of the timeout that is left
 */

/** Returns a node. @param {Point} at @param {Disc} disc */
export function disc(at, { id, r, role = '', tone, inside, timer }) {
  const own = tone ?? { leader: 'leader', candidate: 'candidate', crashed: 'violation' }[role] ?? 'muted';
  const arm = 0.7 * r;
  const ring = { r: r + 7, pathLength: 1, transform: 'rotate(-90)', 'stroke-dasharray': `${timer} 1` };
  return s(
    'g',
    { class: `disc ${role}`, 'data-tone': own, 'data-node': id, 'data-target': id, transform: moved(at) },
    s('circle', { class: 'body', r }),
    role === 'leader' && s('circle', { class: 'second', r: r - 4 }),
    role === 'crashed' && s('path', { d: `M${-arm} ${-arm}L${arm} ${arm}M${arm} ${-arm}L${-arm} ${arm}` }),
    timer !== undefined && s('circle', { class: 'timeout', ...ring }),
    label({ x: 0, y: inside ? -9 : 0 }, id, inside ? 'small' : 'strong'),
    !!inside && label({ x: 0, y: 8 }, inside, 'strong'),
  );
}

/**
 * @param {Point} a
 * @param {Point} b
 * @param {number} share of the way from `a` to `b`; it stops at the ends
 */
export function between(a, b, share) {
  const bounded = Math.max(0, Math.min(1, share));
  return { x: a.x + (b.x - a.x) * bounded, y: a.y + (b.y - a.y) * bounded };
}

/**
 * Returns the point at `length` from `a` in the direction of `b`.
 * @param {Point} a
 * @param {Point} b
 * @param {number} length
 */
export function towards(a, b, length) {
  return between(a, b, length / distance(a, b));
}

/** @param {Point} at @param {number} right @param {number} down */
export function beside({ x, y }, right, down) {
  return { x: x + right, y: y + down };
}

/** @param {Point} a @param {Point} b */
function distance(a, b) {
  return Math.hypot(b.x - a.x, b.y - a.y);
}

/** @param {Point} at */
function moved({ x, y }) {
  return `translate(${x.toFixed(1)} ${y.toFixed(1)})`;
}
