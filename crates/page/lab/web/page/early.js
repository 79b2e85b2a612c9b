// @ts-check
/** Draws the landing view before the rest of the page has loaded. `main.js` takes it over. */

import { drawEarly } from '../play/landing.js';
import { byId } from '../shell/dom.js';
import { toast } from '../shell/notices.js';
import { restoreTheme } from '../shell/theme.js';
import { carried, lab } from './state.js';

const MISSING = 'A file of the page could not be loaded. Reload the page.';

if (!carried && !location.hash) {
  restoreTheme();
  for (const part of [lab, byId('bench'), byId('transport')]) part.hidden = true;
  byId('playground').hidden = false;
  drawEarly(byId('playground'));
  // All modules have run by then, unless one is missing.
  addEventListener('load', () => {
    if (!lab.dataset.ready) toast(MISSING, 60_000);
  });
}
