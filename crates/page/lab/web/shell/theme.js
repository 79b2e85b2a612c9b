// @ts-check
/** Light and dark colours. */

import { byId } from './dom.js';

/** Applies the colours that the user has chosen before. */
export function restoreTheme() {
  try {
    const stored = localStorage.getItem('synod-theme');
    if (stored) document.documentElement.dataset.theme = stored;
  } catch {
    // Without storage, the page has the colours of the system.
  }
}

/**
 * Applies the stored colours, and changes them on request.
 * @param {() => void} recolour called after each change
 */
export function theme(recolour) {
  const dark = () =>
    (document.documentElement.dataset.theme ??
      (matchMedia('(prefers-color-scheme: dark)').matches ? 'dark' : 'light')) === 'dark';
  restoreTheme();
  byId('theme').addEventListener('click', () => {
    const next = dark() ? 'light' : 'dark';
    document.documentElement.dataset.theme = next;
    try {
      localStorage.setItem('synod-theme', next);
    } catch {
      // Without storage, the choice ends with the page.
    }
    recolour();
  });
  matchMedia('(prefers-color-scheme: dark)').addEventListener('change', recolour);
  recolour();
}
