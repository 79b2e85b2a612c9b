// @ts-check
/** The pieces of a scene that exercises and the essay share: its picture, its checks and its text. */

import { h, put } from '../shell/dom.js';
import { definition } from './glossary.js';

/** @typedef {import('./course.js').Scene} Scene */

/** Returns the box for a scene's picture. @param {Scene} scene @returns {HTMLElement} */
export function figureBox(scene) {
  return h('div', { class: `figure${scene.flow ? ' flow' : ''}` });
}

/**
 * Draws the picture of a scene.
 * @param {Scene} scene @param {HTMLElement} box
 * @param {Omit<import('./run.js').Callbacks, 'finish'>} callbacks
 */
export function drawPicture(scene, box, callbacks) {
  return scene.picture(box, { ...callbacks, finish: (score = 0) => callbacks.done(undefined, score) });
}

/**
 * Reports an error if a run contradicts the scene's words. That fails every browser test which plays the
 * scene.
 * @param {Scene} scene @param {unknown} run @param {unknown} t
 */
export function check(scene, run, t) {
  if (scene.holds && !scene.holds(run, t))
    reportError(new Error(`The run contradicts the scene “${scene.title ?? scene.text}”.`));
}

/**
 * True if the frame on screen is one that the scene's answer describes.
 * @param {Scene} scene @param {HTMLElement} box
 */
export function showsAnswer({ shows }, box) {
  const parts = box.querySelectorAll('.playback-caption, .course-verdict, [data-balance]');
  return !shows || shows.test([...parts].map((part) => part.textContent).join(' '));
}

/**
 * Returns a link that names the picture's run as it is when the link is used.
 * @param {() => import('./course.js').Picture|null} picture @returns {HTMLElement}
 */
export function labLink(picture) {
  const refresh = () => link.setAttribute('href', picture()?.lab?.() ?? '#sim'),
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
  return h('p', {}, ...text.split('**').flatMap((part, i) => (i % 2 ? term(part) : withEquations(part))));
}

/** Returns a term, with its definition as a tooltip. @param {(Node|string)[]} name */
export function term(...name) {
  const el = h('strong', {}, ...name);
  put(el, { title: definition(el.textContent) });
  return el;
}

/** Marks the equations in a text, so that no line breaks within one. @param {string} text */
export function withEquations(text) {
  return text
    .split(/(\w+\s+=\s+\w+)/)
    .map((part, i) => (i % 2 ? h('span', { class: 'equation' }, part) : part));
}
