// @ts-check
/** The essay with its figures, and one figure alone for a frame in another page. */

import { request } from '../data/request.js';
import { FIGURES } from '../figures/catalog.js';
import { Figure } from '../figures/figure.js';
import { h, put } from '../shell/dom.js';
import { toast } from '../shell/notices.js';
import { Bookmark } from './bookmark.js';
import { contents } from './contents.js';
import { glossary } from './glossary.js';
import { code, inline, markdown, slug } from './markdown.js';

export class Essay {
  /** @param {HTMLElement} box */
  constructor(box) {
    this.box = box;
    this.article = h('article', { class: 'chapter' });
    this.bookmark = new Bookmark(this.article);
    /** @type {Figure[]} */ this.figures = [];
    /** The essay is drawn once, so its figures keep their state. @type {Promise<void>|null} */
    this.drawn = null;
    box.addEventListener('click', (e) => this.#onClick(e));
  }

  /** @param {string} name of the section or figure that the address names; may be empty */
  async open(name) {
    await (this.drawn ??= this.#draw());
    if (this.box.hidden) return;

    this.bookmark.open(this.#find(name));
    put(this.box, { 'data-ready': location.hash });
  }

  close() {
    this.bookmark.close();
    put(this.box, { 'data-ready': null });
  }

  /** @param {string} name @returns {HTMLElement|null} */
  #find(name) {
    return this.article.querySelector(`[data-section="${slug(name)}"], [data-figure="${slug(name)}"]`);
  }

  /**
   * A link to the current address is no navigation, but the reader may have scrolled away.
   * @param {MouseEvent} e
   */
  #onClick(e) {
    const link = /** @type {Element} */ (e.target).closest('a');
    if (link?.href !== location.href) return;
    e.preventDefault();
    this.#find(link.hash.replace('#chapter', ''))?.scrollIntoView();
  }

  async #draw() {
    /** @type {import('./markdown.js').Embed} */
    const figure = (name, caption) => {
      const number = h('a', { href: `#chapter/${name}`, text: `Figure ${this.figures.length + 1}.` });
      const one = new Figure(name, FIGURES[name], [number, ' ', ...inline(caption)]);
      this.figures.push(one);
      return one.box;
    };
    this.article.append(...markdown(await source(), { figure, source: quotation, insert: glossary }));
    this.box.append(contents(this.article), this.article);
    // By then, the reader's place is on the screen.
    setTimeout(() => this.#openFigures());
  }

  /** Opens one figure at a time, always the one nearest to the reader. */
  async #openFigures() {
    const waiting = [...this.figures];
    const distance = (/** @type {Figure} */ figure) => Math.abs(figure.box.getBoundingClientRect().top);
    while (waiting.length) {
      waiting.sort((a, b) => distance(a) - distance(b));
      await waiting.shift()?.open();
    }
  }
}

/** Draws a figure with its caption from the essay. @param {HTMLElement} box @param {string} name */
export async function drawAlone(box, name) {
  const captions = [...(await source()).matchAll(/^!\[(.*)\]\(figure:(.*)\)$/gm)];
  const caption = captions.find((found) => found[2] === name)?.[1];
  if (!caption) throw new Error('This link names no figure of the essay.');

  const figure = new Figure(name, FIGURES[name], inline(caption));
  const origin = h('a', { href: `#chapter/${name}`, target: '_blank', text: 'Explained in Synod’s essay' });
  box.replaceChildren(figure.box, origin);
  await figure.open();
}

async function source() {
  const response = await fetch('essay/essay.md').catch(() => null);
  if (!response?.ok) throw new Error('The essay could not be loaded. Reload the page.');
  return response.text();
}

/**
 * Returns folded source code, which is loaded when the reader unfolds it.
 * @type {import('./markdown.js').Embed}
 */
function quotation(name, title) {
  const body = h('div');
  const load = async () => {
    /** @type {{name:string, file:string, code:string}[]} */ const all = await request('/api/excerpts');
    const own = all.filter((one) => one.name === name);
    body.replaceChildren(...own.flatMap((one) => [h('p', {}, one.file), code(one.code, /(\/\/.*)/)]));
  };
  const ontoggle = () => body.firstChild || load().catch((error) => toast(error.message));
  return h('details', { ontoggle }, h('summary', {}, h('b', {}, 'In the code: '), ...inline(title)), body);
}
