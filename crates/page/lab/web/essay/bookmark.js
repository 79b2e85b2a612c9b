// @ts-check
/**
 * The reader's place in the essay. Each entry of the browser's history has its own, for Back and for a
 * reload. The latest one is also kept for the tab, for a link that names no section.
 *
 * A place is a block of the text and a distance from it, so it survives a change of the window's width.
 */

/** @typedef {{block:number, offset:number}} Place */

const KEY = 'synod-essay';
/** Time after scrolling at which the place is saved. Browsers limit how often the history may change. */
const SAVE_MS = 150;

export class Bookmark {
  /** @param {HTMLElement} article */
  constructor(article) {
    this.article = article;
    this.isOpen = false;
    this.timer = 0;
    addEventListener('scroll', () => {
      clearTimeout(this.timer);
      this.timer = window.setTimeout(() => this.#save(), SAVE_MS);
    });
    // A link may leave before the timer has fired.
    addEventListener('click', () => this.#save(), { capture: true });
  }

  /** Scrolls to the saved place, or to the target of a new link. @param {HTMLElement|null} target */
  open(target) {
    /** @type {Place|null} */ const place = history.state?.place ?? (target ? null : latest());
    const block = place && this.article.children[place.block];
    history.scrollRestoration = 'manual';
    if (place && block) {
      scrollBy(0, block.getBoundingClientRect().top - place.offset);
    } else {
      target?.scrollIntoView();
      target?.focus({ preventScroll: true });
    }
    this.isOpen = true;
    this.#save();
  }

  close() {
    this.isOpen = false;
  }

  #save() {
    if (!this.isOpen) return;
    const boxes = [...this.article.children].map((block) => block.getBoundingClientRect());
    const block = boxes.findIndex((box) => box.bottom > 0);
    const place = { block, offset: boxes[block].top };
    history.replaceState({ ...history.state, place }, '');
    try {
      sessionStorage.setItem(KEY, JSON.stringify(place));
    } catch {
      // Without storage, a link to the essay leads to its beginning.
    }
  }
}

/** @returns {Place|null} */
function latest() {
  try {
    return JSON.parse(sessionStorage.getItem(KEY) ?? 'null');
  } catch {
    return null;
  }
}
