// @ts-check
/** Pictures of most scenes: a run or a history. */

import { History } from './history.js';
import { Run } from './run.js';

/** @typedef {import('./course.js').Scene['picture']} Make */

/** @param {import('./run.js').Plan} plan @returns {Make} */
export const run = (plan) => (box, callbacks) => new Run(box, plan, callbacks);
/** @param {import('./history.js').Plan} plan @returns {Make} */
export const history = (plan) => (box, callbacks) => new History(box, plan, callbacks);
