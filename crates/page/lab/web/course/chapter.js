// @ts-check
/** Scenes without their questions: as the figures of the essay, or one figure alone. */

import { request } from '../data/request.js';
import { calm, h, put } from '../shell/dom.js';
import { glossary } from './glossary.js';
import { code, inline, markdown, slug } from './markdown.js';
import { PARTS, figureAddress } from './places.js';
import { check, drawPicture, figureBox, labLink } from './scene.js';

/** @typedef {import('./places.js').Part} Part @typedef {import('./course.js').Notices} Notices */

/** Height of a figure on paper, in pixels. Two scenes fit on a page. */
const PRINTED_HEIGHT = 300;

/**
 * Draws the essay.
 * @param {HTMLElement} box @param {string} section the heading to show first, as in its address
 * @param {Notices} notices @returns {import('./course.js').Shown}
 */
export function chapter(box, section, notices) {
  /** @type {Figure[]} */ const figures = [];
  const article = h(
      'article',
      { class: 'chapter' },
      h('h1', { tabindex: -1, text: 'Consistency and consensus' }),
    ),
    contents = h('ol', { class: 'chapter-contents' }),
    printer = h('button', { type: 'button', class: 'soft', disabled: true, onclick: () => print() }),
    tools = h(
      'p',
      { class: 'chapter-tools' },
      h('a', { href: '#learn/1' }, 'Take the course instead'),
      printer,
    );
  /** @param {boolean} showsResult @returns {import('./markdown.js').Embed} */
  const figure = (showsResult) => (name, caption) => {
    const part = PARTS.find(({ scene }) => slug(scene.title ?? '') === name);
    if (!part) throw new Error(`The essay names the scene “${name}”, which does not exist.`);
    const one = new Figure(part, notices, showsResult);
    figures.push(one);
    return withCaption(one, figures.length, caption);
  };
  /** @type {Record<string, import('./markdown.js').Embed>} */
  const embeds = {
    scene: figure(false),
    result: figure(true),
    source: (name, title) => quotation(name, title, notices),
    insert: (name) =>
      name === 'glossary' ? glossary() : h('nav', { 'aria-label': 'Contents' }, contents, tools),
  };
  const scrollTo = (/** @type {string} */ name) => {
    const heading = article.querySelector(name ? `[data-section="${slug(name)}"]` : 'h1');
    heading?.scrollIntoView();
    heading?.focus({ preventScroll: true });
  };
  const open = async () => {
    const response = await fetch('course/essay.md').catch(() => null);
    if (!response?.ok) return notices.showError('The essay could not be loaded. Reload the page.');
    // The title is already there, and may have the focus.
    article.append(...markdown(await response.text(), embeds).slice(1));
    for (const { dataset, textContent } of article.querySelectorAll('h2'))
      contents.append(h('li', {}, h('a', { href: `#chapter/${dataset.section}` }, textContent)));
    if (section) scrollTo(section);
    await openAll(figures, printer);
  };
  box.replaceChildren(article);
  return { opened: open(), scrollTo, stop: () => figures.forEach((one) => one.picture?.stop()) };
}

/**
 * Draws one figure that fills the window, for a frame in another page or for a projector.
 * @param {HTMLElement} box @param {Part} part @param {Notices} notices @returns {import('./course.js').Shown}
 */
export function embedded(box, part, notices) {
  const figure = new Figure(part, notices, true),
    title = h('h1', { tabindex: -1, text: [part.step.title, part.scene.title].filter(Boolean).join(' · ') }),
    source = h('a', { href: part.address, target: '_blank', text: 'Explained in Synod' });
  box.replaceChildren(
    h('div', { class: 'embedded' }, figure.box, figure.note, h('footer', {}, title, source)),
  );
  return { opened: figure.open(), stop: () => figure.picture?.stop() };
}

/** The picture of a scene without its question. */
class Figure {
  /** @param {Part} part @param {Notices} notices @param {boolean} showsResult opens after the action */
  constructor(part, notices, showsResult) {
    this.showsResult = showsResult;
    this.part = part;
    this.notices = notices;
    this.box = figureBox(part.scene);
    this.note = h('p', { class: 'figure-note', role: 'status' });
    this.lab = labLink(() => this.picture);
    /** @type {import('./course.js').Picture|null} */ this.picture = null;
    new ResizeObserver(() => this.#measure()).observe(this.box);
  }

  /** Keeps the size on the screen for printing. Pictures are not drawn again for paper, only scaled. */
  #measure() {
    const { clientWidth: width, clientHeight: height, style } = this.box;
    if (!width || matchMedia('print').matches) return;
    style.setProperty('--screen-width', `${width}px`);
    style.setProperty('--screen-height', `${height}px`);
    style.setProperty('--screen-font', getComputedStyle(this.box).fontSize);
    style.setProperty('--print-zoom', String(PRINTED_HEIGHT / height));
  }

  async open() {
    const { scene } = this.part,
      announce = (/** @type {string} */ text) => put(this.note, { text });
    const done = (/** @type {unknown} */ run, /** @type {unknown} */ t) => {
      announce('');
      check(scene, run, t);
    };
    this.picture = drawPicture(scene, this.box, { ...this.notices, still: true, done, announce });
    await this.picture.open();
    if (!this.box.isConnected) return;
    this.picture.allow();
    if (this.showsResult) await this.picture.show?.();
    // Nothing moves while the reader reads, but the reader's own actions are played.
    if (this.picture.player) this.picture.player.still = calm();
    this.lab.hidden = !this.picture.lab?.();
    this.box.dataset.opened = '';
  }
}

/**
 * Opens one figure at a time, always the one nearest to the reader.
 * @param {Figure[]} figures @param {HTMLElement} printer
 */
async function openAll(figures, printer) {
  const waiting = [...figures],
    distance = (/** @type {Figure} */ figure) => Math.abs(figure.box.getBoundingClientRect().top);
  while (waiting.length && printer.isConnected) {
    put(printer, { text: `Drawing figure ${figures.length - waiting.length + 1} of ${figures.length}…` });
    waiting.sort((a, b) => distance(a) - distance(b));
    await waiting.shift()?.open().catch(reportError);
  }
  put(printer, { text: 'Print', disabled: false });
}

/** @param {Figure} figure @param {number} number @param {string} text */
function withCaption({ part, box, note, lab }, number, text) {
  const caption = h('figcaption', {}, h('b', {}, `Figure ${number}. `), ...inline(text));
  const links = h(
    'p',
    { class: 'figure-links' },
    h('a', { class: 'quiet', href: part.address, text: 'As an exercise' }),
    h('a', { class: 'quiet', href: figureAddress(part), text: 'Enlarge' }),
    lab,
  );
  return h('figure', {}, caption, box, note, links);
}

/**
 * Returns folded source code, which is loaded when the reader unfolds it.
 * @param {string} name @param {string} title @param {Notices} notices
 */
function quotation(name, title, { showError }) {
  const body = h('div');
  const load = async () => {
    /** @type {{name:string, file:string, code:string}[]} */ const all = await request('/api/excerpts');
    const own = all.filter((one) => one.name === name);
    body.replaceChildren(...own.flatMap((one) => [h('p', {}, one.file), code(one.code, /(\/\/.*)/)]));
  };
  const ontoggle = () => body.firstChild || load().catch((error) => showError(error.message));
  return h('details', { ontoggle }, h('summary', {}, h('b', {}, 'In the code: '), ...inline(title)), body);
}
