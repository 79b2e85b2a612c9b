// @ts-check
/** Draws the landing view before the rest of the page has loaded. `main.js` takes it over. */

import { drawEarly } from '../course/landing.js';
import { byId } from '../shell/dom.js';
import { tip, toast } from '../shell/notices.js';
import { restoreTheme } from '../shell/theme.js';
import { carried, lab } from './state.js';

const MISSING = 'A file of the page could not be loaded. Reload the page.';

if (!carried && /^#?(learn)?$/.test(location.hash)) {
  restoreTheme();
  lab.hidden = byId('transport').hidden = true;
  byId('learn').hidden = false;
  drawEarly(byId('learn'), { showError: toast, tip });
  // All modules have run by then, unless one is missing.
  addEventListener('load', () => {
    if (!lab.dataset.ready) toast(MISSING, 60_000);
  });
}
