// @ts-check
/** The views of the page: which one is shown, and those that show no run. */

import { Cap } from '../cap/cap.js';
import { Course } from '../course/course.js';
import { coursePlace } from '../course/places.js';
import { readAddress } from '../data/script.js';
import { drawMatrix } from '../matrix/matrix.js';
import { byId } from '../shell/dom.js';
import { announce, tip, toast } from '../shell/notices.js';
import { Transfer } from '../transfer/transfer.js';
import { Verdicts } from '../verdicts/verdicts.js';
import { lab, state } from './state.js';

const PLACES = ['learn', 'sim', 'compare', 'matrix', 'verdicts', 'cap', 'transfer'];

const callbacks = { showError: toast, announce, tip };
const cap = new Cap(byId('cap'), callbacks);
export const course = new Course(byId('learn'), callbacks);
const transfer = new Transfer(byId('transfer'), callbacks);
const verdicts = new Verdicts(byId('verdicts'), callbacks);

/** Views that show no run, and so have no time. Each function opens the part that an address names. */
const VIEWS = /** @type {Record<string, (fragment:string) => void>} */ ({
  matrix: () => drawMatrix(byId('matrix'), toast).catch((error) => toast(error.message)),
  verdicts: (fragment) => verdicts.open(fragment),
  cap: (fragment) => cap.open(fragment),
  transfer: (fragment) => transfer.open(fragment),
});
export const TIMELESS = ['learn', ...Object.keys(VIEWS)];

/**
 * Returns the view without a run that an address names.
 * @param {string} fragment @returns {{place:string, open:() => void}|null}
 */
export function timelessView(fragment) {
  const step = coursePlace(fragment);
  if (step) return { place: 'learn', open: () => course.open(step) };
  const { place } = readAddress(fragment),
    open = VIEWS[place];
  return open ? { place, open: () => open(fragment) } : null;
}

/**
 * Shows one of the views and hides the others.
 * @param {string} place @param {any} [trace] the run that it shows
 */
export function enter(place, trace = state.trace) {
  state.place = place;
  state.trace = trace;
  lab.dataset.place = place;
  lab.hidden = place === 'compare' || TIMELESS.includes(place);
  byId('compare').hidden = place !== 'compare';
  for (const timeless of TIMELESS) byId(timeless).hidden = place !== timeless;
  byId('transport').hidden = TIMELESS.includes(place);
  for (const other of PLACES) {
    const link = byId(`place-${other}`);
    if (other === place) link.setAttribute('aria-current', 'page');
    else link.removeAttribute('aria-current');
  }
  // On a phone, the row of views is wider than the screen.
  const row = byId('places'),
    here = byId(`place-${place}`);
  row.scrollLeft = here.offsetLeft - row.offsetLeft - (row.clientWidth - here.offsetWidth) / 2;
}
