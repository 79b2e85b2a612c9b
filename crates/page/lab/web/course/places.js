// @ts-check
/** Addresses of the course, and the order of its parts. */

import { partsOf } from '../data/script.js';
import { CHALLENGES } from './challenges.js';
import { STEPS } from './steps.js';

/**
 * One scene of a step or a challenge. `number` counts the steps or challenges, and `part` their scenes.
 * @typedef {{kind:'step'|'challenge', address:string, number:number, part:number,
 *   step:import('./course.js').Step, scene:import('./course.js').Scene}} Part
 * @typedef {{kind:'landing'}|{kind:'chapter', section:string}|
 *   {kind:'step'|'challenge'|'figure', part:Part, isUnknown?:boolean}} Place
 */

/** All parts, in reading order. */
export const PARTS = [
  ...STEPS.flatMap((step, i) => parts('step', step, i + 1, `#learn/${i + 1}`)),
  ...CHALLENGES.flatMap((one, i) => parts('challenge', one, i + 1, `#challenge/${one.id}`)),
];

/**
 * Returns the place that an address names; null if it names another view of the page.
 * @param {string} fragment @returns {Place|null}
 */
export function coursePlace(fragment) {
  const [name, one = '', two = ''] = partsOf(fragment).place.split('/');
  if (name === '' || (name === 'learn' && one === '')) return { kind: 'landing' };
  if (name === 'chapter') return { kind: name, section: one };
  if (name === 'learn' || name === 'figure')
    return { kind: name === 'learn' ? 'step' : name, part: nearest(partsIn(nearest(STEPS, one)), two) };
  if (name !== 'challenge') return null;
  const found = CHALLENGES.find((challenge) => challenge.id === one);
  if (found) return { kind: name, part: nearest(partsIn(found), two) };
  return { kind: name, part: partsIn(CHALLENGES[0])[0], isUnknown: one !== '' };
}

/** @param {Part['step']} step */
export function partsIn(step) {
  return PARTS.filter((part) => part.step === step);
}

/** Returns the first part of each step, or of each challenge. @param {Part['kind']} kind */
export function firstParts(kind) {
  return PARTS.filter((one) => one.kind === kind && one.part === 1);
}

/** Returns the address that shows only the picture of a part. @param {Part} part */
export function figureAddress({ number, part }) {
  return `#figure/${number}/${part}`;
}

/**
 * @param {Part['kind']} kind @param {Part['step']} step @param {number} number @param {string} first address
 * @returns {Part[]}
 */
function parts(kind, step, number, first) {
  return step.scenes.map((scene, i) => {
    return { kind, step, scene, number, part: i + 1, address: i ? `${first}/${i + 1}` : first };
  });
}

/** @template T @param {T[]} items @param {string} number counts from 1, and may be out of range */
function nearest(items, number) {
  return items[Math.max(1, Math.min(items.length, Number.parseInt(number, 10) || 1)) - 1];
}
