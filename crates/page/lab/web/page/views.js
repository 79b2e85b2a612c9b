// @ts-check
/** The views of the page: which one is shown, and those that show no run. */

import { partsOf } from '../data/script.js';
import { Essay, drawAlone } from '../essay/essay.js';
import { drawMatrix } from '../matrix/matrix.js';
import { drawChallenge } from '../play/challenge.js';
import { drawLanding } from '../play/landing.js';
import { Live } from '../play/live.js';
import { byId, put } from '../shell/dom.js';
import { announce, tip, toast } from '../shell/notices.js';
import { Transfer } from '../transfer/transfer.js';
import { Verdicts } from '../verdicts/verdicts.js';
import { lab, state } from './state.js';

/** The views of the lab. The first two show a run. */
const LAB = ['sim', 'compare', 'verdicts', 'transfer', 'matrix'];
/** Views that show no run, and so have no time. */
export const TIMELESS = ['essay', 'alone', 'playground', 'verdicts', 'transfer', 'matrix'];

const callbacks = { showError: toast, announce, tip };
const essay = new Essay(byId('essay'));
const transfer = new Transfer(byId('transfer'), callbacks);
export const verdicts = new Verdicts(byId('verdicts'), callbacks);
const playground = byId('playground');
/** The landing view, a challenge or the live cluster. @type {import('../play/challenges.js').Picture|null} */
let playing = null;

/**
 * For the first word of each address: the element that shows it, its entry in the header, and the function
 * that opens it. That gets the rest of the address's path.
 * @type {Record<string, {place:string, entry?:string, open:(path:string) => Promise<unknown>}>}
 */
const VIEWS = {
  '': { place: 'playground', open: () => start(drawLanding(playground)) },
  chapter: { place: 'essay', entry: 'essay', open: (name) => essay.open(name) },
  figure: { place: 'alone', open: (name) => drawAlone(byId('alone'), name) },
  challenge: {
    place: 'playground',
    entry: 'challenges',
    open: (name) => start(drawChallenge(playground, name)),
  },
  live: { place: 'playground', entry: 'live', open: () => start(new Live(playground)) },
  matrix: { place: 'matrix', open: () => drawMatrix(byId('matrix'), toast) },
  verdicts: { place: 'verdicts', open: async () => verdicts.open(location.hash) },
  transfer: { place: 'transfer', open: () => transfer.open(location.hash) },
};

/** Leaves the current view. Opens the one that the address names and returns true, unless it shows a run. */
export function openTimeless() {
  const [name, ...path] = partsOf(location.hash).place.split('/');
  const view = Object.hasOwn(VIEWS, name) ? VIEWS[name] : null;
  essay.close();
  playing?.stop?.();
  playing = null;
  put(playground, { 'data-ready': null });
  if (!view) return false;

  enter(view.place, state.trace, view.entry);
  view.open(path.join('/')).catch((error) => toast(error.message));
  return true;
}

/** @param {import('../play/challenges.js').Picture} picture */
async function start(picture) {
  playing = picture;
  scrollTo(0, 0);
  // The next Tab leads into the new view, and a screen reader begins with its title.
  if (lab.dataset.ready) playground.querySelector('h1').focus({ preventScroll: true });
  await picture.open();
  if (playing === picture) put(playground, { 'data-ready': location.hash });
}

/**
 * Shows one of the views and hides the others.
 * @param {string} place @param {any} [trace] the run that it shows @param {string} [entry] in the header
 */
export function enter(place, trace = state.trace, entry = LAB.includes(place) ? 'lab' : undefined) {
  if (place !== state.place) scrollTo(0, 0);
  state.place = place;
  state.trace = trace;
  lab.dataset.place = place;

  lab.hidden = place !== 'sim';
  for (const other of ['compare', ...TIMELESS]) byId(other).hidden = other !== place;
  if (place !== 'playground') playground.replaceChildren();
  byId('transport').hidden = TIMELESS.includes(place);
  byId('bench').hidden = entry !== 'lab';

  for (const link of document.querySelectorAll('.places a')) {
    const isCurrent = link.id === `place-${entry}` || (entry === 'lab' && link.id === `place-${place}`);
    put(link, { 'aria-current': isCurrent && 'page' });
  }
}
