// @ts-check
/** One network partition under load: a chart of the answers that the clients on both sides get. */

import { CapLane, legend } from '../cap/lane.js';
import { laneSays, sideSays } from '../cap/sums.js';
import { request } from '../data/request.js';
import { sentence } from '../data/words.js';
import { Stepper, sizeOf } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

/** @typedef {{recordings:import('../cap/sums.js').Recording[], alone:string, others:string[]}} Answer */

const MEMBERS = 3,
  CUT_S = 2,
  DELAY_MS = 10,
  SEED = 1;
const LEVELS = ['linearizable', 'sequential', 'causal', 'eventual'];
/** Number of slices before the partition in which it already has an effect. */
const IN_FLIGHT = 2;
/** A chart is enlarged to fill more than this width. */
const WIDTH_MAX = 580;

/** Returns the recordings of the partition, at all levels. @returns {Promise<Answer>} */
export function record() {
  return request('/api/cap', {
    body: { members: MEMBERS, cut_ms: CUT_S * 1000, delay_ms: DELAY_MS, seed: SEED },
  });
}

/** @type {import('./course.js').Scene['picture']} */
export function partition(box, callbacks) {
  /** @type {Answer|undefined} */ let answer;
  const choices = LEVELS.map((id) => ({
    id,
    label: sentence(id),
    load: async () => chart((answer ??= await record()), id),
  }));
  return new Stepper(box, { choices }, callbacks);
}

/** @param {Answer} answer @param {string} level */
function chart(answer, level) {
  const { recordings, alone } = answer,
    [recording] = recordings.filter(({ cap }) => cap.level === level),
    { split_ms: split, end_ms: end, slice_ms: slice } = recording,
    pause = split - IN_FLIGHT * slice,
    middle = (split + end) / 2;
  /** @type {CapLane|undefined} */ let lane;
  const draw = (/** @type {HTMLElement} */ box, /** @type {number} */ t) => {
    const width = Math.min(WIDTH_MAX, 0.8 * sizeOf(box).width);
    if (width <= 0) return;
    if (lane?.width !== width) {
      lane = new CapLane(recording, [recording], answer, width, () => {}, 'course');
      const title = h('b', { text: `${sentence(level)}: requests over time` });
      box.replaceChildren(h('div', { class: 'partition' }, title, lane.svg, legend(lane.id)));
    }
    lane.moveTo(t);
  };
  const events = [
    { t: 0, text: 'Clients read and write at all three nodes.' },
    { t: pause, text: laneSays(recording, pause, answer) },
    { t: split, text: `${alone} is cut off.` },
    { t: middle, text: sideSays(recording, 'others', 'The others', middle / slice) },
    { t: end, text: sideSays(recording, 'alone', alone, end / slice) },
  ];
  return {
    events,
    pause,
    draw,
    lab: `#cap&m=${MEMBERS}&cut=${CUT_S}&d=${DELAY_MS}&seed=${SEED}`,
    recordings,
  };
}
