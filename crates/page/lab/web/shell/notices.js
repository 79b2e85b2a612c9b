// @ts-check
/** Short texts over the page: messages, tips beside elements, and announcements to screen readers. */

import { byId } from './dom.js';

/** Announces a text to screen readers. @param {string} text */
export function announce(text) {
  byId('speak').textContent = text;
}

let toastTimer = 0;
/** @param {string} text @param {number} [ms] */
export function toast(text, ms = 5000) {
  const box = byId('toast');
  box.textContent = text;
  box.hidden = false;
  clearTimeout(toastTimer);
  toastTimer = window.setTimeout(() => {
    box.hidden = true;
  }, ms);
}

/** @type {HTMLElement|null} */ let tipBox = null;
/** @param {string|null} text @param {DOMRect} [at] */
export function tip(text, at) {
  if (!text || !at) {
    tipBox?.remove();
    tipBox = null;
    return;
  }
  if (!tipBox) {
    tipBox = document.createElement('div');
    tipBox.className = 'tip';
    document.body.append(tipBox);
  }
  tipBox.textContent = text;
  const box = tipBox.getBoundingClientRect();
  const left = at.left + (at.width - box.width) / 2;
  tipBox.style.left = `${Math.max(8, Math.min(innerWidth - box.width - 8, left))}px`;
  tipBox.style.top = `${at.top - box.height - 8 > 4 ? at.top - box.height - 8 : at.bottom + 8}px`;
}
