// @ts-check
/** The pieces of a scene that exercises and the chapter share: its picture, its reason and its text. */

import { h } from '../shell/dom.js';
import { definition } from './glossary.js';

/** @typedef {import('./course.js').Scene} Scene */

/** Returns the box for a scene's picture. @param {Scene} scene @returns {HTMLElement} */
export function figureBox(scene) {
  return h('div', { class: `figure${scene.flow ? ' flow' : ''}` });
}

/**
 * Draws the picture of a scene.
 * @param {Scene} scene @param {HTMLElement} box @param {Omit<import('./run.js').Does, 'finish'>} does
 */
export function drawPicture(scene, box, does) {
  return scene.picture(box, { ...does, finish: (score = 0) => does.done(undefined, score) });
}

/**
 * Returns the paragraphs that explain a run. Reports an error if the run contradicts the scene's words: that
 * fails every browser test which plays the scene.
 * @param {Scene} scene @param {unknown} run @param {unknown} t
 */
export function reasons(scene, run, t) {
  if (scene.holds && !scene.holds(run, t))
    reportError(new Error(`The run contradicts the scene “${scene.title ?? scene.text}”.`));
  return scene.why(run, t).map(paragraph);
}

/** Returns a link that names the picture's run as it is when the link is used. @param {() => string} lab */
export function labLink(lab) {
  const refresh = () => link.setAttribute('href', lab()),
    events = { onpointerdown: refresh, onfocus: refresh, onclick: refresh },
    link = h('a', { class: 'quiet', href: '#sim', 'data-lab': '', text: 'Open in the lab', ...events });
  return link;
}

/** @param {import('./course.js').Step} step */
export function costs({ cost, uses }) {
  if (!cost || !uses) return null;
  const rows = Object.entries({ Cost: cost, 'Used for': uses });
  return h('dl', { class: 'step-costs' }, ...rows.flatMap(([a, b]) => [h('dt', {}, a), h('dd', {}, b)]));
}

/** Returns a paragraph. In its text, `**` marks a term. @param {string} text */
export function paragraph(text) {
  const term = (/** @type {string} */ name) => h('strong', { text: name, title: definition(name) });
  // A line does not break within an equation.
  const plain = (/** @type {string} */ words) =>
    words.split(/(\w+\s+=\s+\w+)/).map((part, i) => (i % 2 ? h('span', { class: 'equation' }, part) : part));
  return h('p', {}, ...text.split('**').flatMap((part, i) => (i % 2 ? term(part) : plain(part))));
}
