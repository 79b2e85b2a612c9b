// @ts-check
/** The running contents: beside the text if there is room, and otherwise folded into a bar above it. */

import { h, put } from '../shell/dom.js';

/** Windows that have room beside the text. `essay.css` has the same condition. */
const WIDE = matchMedia('(min-width: 1100px)');
/** A section is the current one once its heading has passed this share of the window. */
const READING_LINE = 0.3;

/** @param {HTMLElement} article @returns {HTMLElement} */
export function contents(article) {
  const headings = /** @type {HTMLElement[]} */ ([...article.querySelectorAll('h1, h2')]);
  const summary = h('summary');
  const fold = () => (details.open = WIDE.matches);
  const links = headings.map(({ dataset, textContent }) =>
    h('a', { href: `#chapter/${dataset.section}`, text: textContent, onclick: fold }),
  );
  const details = h('details', {}, summary, h('ol', {}, ...links.map((link) => h('li', {}, link))));

  const follow = () => {
    if (!article.checkVisibility()) return;
    const passed = headings.filter((one) => one.getBoundingClientRect().top < READING_LINE * innerHeight);
    const current = links[Math.max(0, passed.length - 1)];
    for (const link of links) put(link, { 'aria-current': link === current && 'location' });
    put(summary, { text: current.textContent });
  };
  addEventListener('scroll', follow);
  new ResizeObserver(follow).observe(article);
  WIDE.addEventListener('change', fold);
  fold();
  return h('nav', { class: 'contents', 'aria-label': 'Contents' }, details);
}
