// @ts-check
/** Pictures of most scenes: a run or a history. */

import { History } from './history.js';
import { Run } from './run.js';

/** @typedef {import('./course.js').Scene['picture']} Make */

/** @param {import('./run.js').Plan} plan @returns {Make} */
export const run = (plan) => (box, does) => new Run(box, plan, does);
/** @param {import('./history.js').Plan} plan @returns {Make} */
export const history = (plan) => (box, does) => new History(box, plan, does);
