// @ts-check
/** The course without questions: all steps as one page, or one figure alone. */

import { h, put, update } from '../shell/dom.js';
import { glossary } from './glossary.js';
import { PARTS, figureAddress, firstParts } from './places.js';
import { costs, drawPicture, figureBox, labLink, paragraph, reasons } from './scene.js';

/** @typedef {import('./places.js').Part} Part @typedef {import('./course.js').Notices} Notices */

/** Height of a figure on paper, in pixels. Two scenes fit on a page. */
const PRINTED_HEIGHT = 300;

const ABOUT = `This page follows the chapter “Consistency and Consensus” of Martin Kleppmann’s book Designing
  Data-Intensive Applications: chapter 9 of the first edition, and chapter 10 of the second. The figures are
  live. They show runs of Synod’s own protocols, and verdicts of its checker.`;

/**
 * Draws all steps.
 * @param {HTMLElement} box @param {string} section number of the step to show first, or `glossary`
 * @param {Notices} notices @returns {import('./course.js').Shown}
 */
export function chapter(box, section, notices) {
  const figures = PARTS.filter((part) => part.kind === 'step').map((part) => new Figure(part, notices));
  const sections = firstParts('step').map(({ step, number }) => {
    const scenes = figures.filter(({ part }) => part.step === step).flatMap(withText);
    return sectionOf(`${number}`, `${number}. ${step.title}`, paragraph(step.words), ...scenes, costs(step));
  });
  sections.push(sectionOf('glossary', 'Glossary', glossary()));
  const printer = h('button', { type: 'button', class: 'soft', disabled: true, onclick: () => print() });
  box.replaceChildren(
    h(
      'article',
      { class: 'chapter' },
      h('h1', { tabindex: -1, text: 'Consistency and consensus' }),
      paragraph(ABOUT),
      h('p', { class: 'chapter-tools' }, h('a', { href: '#learn/1' }, 'Take it as a course'), printer),
      h('nav', { class: 'chapter-contents', 'aria-label': 'Contents' }, ...sections.map(linkTo)),
      ...sections,
    ),
  );
  sections.find((one) => one.dataset.section === section)?.scrollIntoView();
  return { opened: openAll(figures, printer), stop: () => figures.forEach((one) => one.picture?.stop()) };
}

/**
 * Draws one figure that fills the window, for a frame in another page or for a projector.
 * @param {HTMLElement} box @param {Part} part @param {Notices} notices @returns {import('./course.js').Shown}
 */
export function embedded(box, part, notices) {
  const figure = new Figure(part, notices),
    title = h('h1', { tabindex: -1, text: [part.step.title, part.scene.title].filter(Boolean).join(' · ') }),
    source = h('a', { href: part.address, target: '_blank', text: 'Explained in Synod' });
  box.replaceChildren(
    h('div', { class: 'embedded' }, figure.box, figure.note, h('footer', {}, title, source)),
  );
  return { opened: figure.open(), stop: () => figure.picture?.stop() };
}

/** The picture of a scene after its action, and the reason. */
class Figure {
  /** @param {Part} part @param {Notices} notices */
  constructor(part, notices) {
    this.part = part;
    this.notices = notices;
    this.box = figureBox(part.scene);
    this.note = h('p', { class: 'figure-note', role: 'status' });
    this.reason = h('div', { class: 'chapter-reason' });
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
      say = (/** @type {string} */ text) => put(this.note, { text });
    const done = (/** @type {unknown} */ run, /** @type {unknown} */ t) => {
      say('');
      update(this.reason, ...reasons(scene, run, t));
    };
    this.picture = drawPicture(scene, this.box, { ...this.notices, still: true, done, say });
    await this.picture.open();
    if (!this.box.isConnected) return;
    this.picture.allow();
    await this.picture.show?.();
    if (!scene.todo && !this.reason.firstChild) done(undefined, 0);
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

/** @param {Figure} figure */
function withText(figure) {
  const { part } = figure;
  const caption = h(
    'figcaption',
    {},
    h('b', { text: `Figure ${part.number}.${part.part}` }),
    h('a', { class: 'quiet', href: part.address, text: 'Try it' }),
    h('a', { class: 'quiet', href: figureAddress(part), text: 'Alone' }),
    labLink(() => figure.picture?.lab() ?? '#sim'),
  );
  return [
    part.scene.title && h('h3', { text: part.scene.title }),
    paragraph(part.scene.text),
    h('figure', {}, figure.box, figure.note, caption),
    figure.reason,
  ];
}

/** @param {string} name @param {string} title @param {import('../shell/dom.js').Child[]} children */
function sectionOf(name, title, ...children) {
  return h('section', { 'data-section': name }, h('h2', { tabindex: -1, text: title }), ...children);
}

/** Returns a link that scrolls to a section, and keeps the figures as they are. @param {any} section */
function linkTo(section) {
  const href = `#chapter/${section.dataset.section}`;
  const onclick = (/** @type {MouseEvent} */ e) => {
    if (e.ctrlKey || e.metaKey) return;
    e.preventDefault();
    history.pushState(null, '', href);
    section.scrollIntoView();
    section.firstChild.focus({ preventScroll: true });
  };
  return h('a', { href, onclick, text: section.firstChild.textContent });
}
