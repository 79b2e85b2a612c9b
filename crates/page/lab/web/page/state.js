// @ts-check
/** The current run, its current moment, and what else the parts of the page share. */

import { isSchedule } from '../data/script.js';
import { byId } from '../shell/dom.js';

export const lab = byId('lab');
/** The run of an exported page, which has no server. */
export const carried = document.getElementById('embedded');
export const state = {
  place: 'sim',
  /** @type {any} */ trace: null,
  t: 0,
  playing: false,
  /** Moment at which playing stops. @type {number|null} */ stopAt: null,
  speed: 200e6,
  selected: '',
  /** True if the user has selected a node. Until then, the leader is selected. */ picked: false,
  /** Fault of the matrix that the run is about. @type {string|null} */ fault: null,
  /** Script with changes of which the run has not arrived yet. @type {string|null} */ wanted: null,
  /** @type {string|null} */ warning: null,
  dirty: true,
  loading: 0,
};

/** True if the run has a script that a click can change. */
export function forkable() {
  const script = state.trace?.header.script;
  return !carried && !!script && !isSchedule(script);
}
