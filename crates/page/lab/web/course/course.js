// @ts-check
/**
 * The course: a landing view, eleven steps and some challenges. The same scenes appear in three forms: with
 * a question (`#learn/6/2`), in the essay (`#chapter`), and as a picture alone (`#figure/6/2`).
 */

import { byId } from '../shell/dom.js';
import { chapter, embedded } from './chapter.js';
import { landing } from './landing.js';
import { progress } from './progress.js';
import { Exercise } from './exercise.js';

/**
 * @typedef {object} Picture
 * @property {() => void|Promise<void>} open loads the picture, and plays up to the question
 * @property {() => void} allow lets the reader act
 * @property {() => void|Promise<void>} [show] performs the reader's action, where no question is asked
 * @property {() => void} stop
 * @property {() => string|undefined} [lab] address of the same run in the lab, if the lab can show it
 * @property {import('../shell/player.js').Player} [player]
 */
/**
 * The functions of a scene get the values that its picture has passed to `done`.
 * @typedef {object} Scene
 * @property {string} [title]
 * @property {string} text
 * @property {string} [ask] the prediction; without one, the reader acts at once
 * @property {string[]} [answers]
 * @property {number|((run:any) => string)} [right] index of the right answer, or the run's answer
 * @property {string} [todo] the action; without one, the answer is explained at once
 * @property {string[]} [hints] shown one by one on request
 * @property {boolean} [free] the picture takes actions before the prediction too
 * @property {boolean} [flow] the picture is as high as its content
 * @property {(run:any, t:any) => string[]} why
 * @property {(run:any, t:any) => boolean} [holds] true if the scene's fixed sentences describe this run
 * @property {RegExp} [shows] the caption, verdict or balances of the frames that the answer describes. Beside
 *   other frames, the answer is not marked
 * @property {(box:HTMLElement, does:import('./run.js').Callbacks) => Picture} picture
 */
/** @typedef {{title:string, words:string, scenes:Scene[], cost?:string, uses?:string}} Step */
/** @typedef {{opened:Promise<unknown>, stop:() => void, scrollTo?:(section:string) => void}} Shown */
/** @typedef {Pick<import('./run.js').Callbacks, 'showError'|'tip'>} Notices */

/** The control that each key activates. @type {Record<string, string>} */
const KEYS = {
  ArrowLeft: '.step-foot [rel=prev]',
  ArrowRight: '.step-foot [rel=next], .landing-start',
  ',': '.playback-back',
  '.': '.playback-on',
};

export class Course {
  /** @param {HTMLElement} box @param {Notices} notices */
  constructor(box, notices) {
    this.box = box;
    this.notices = notices;
    /** @type {Shown|null} */ this.shown = null;
    this.title = document.title;
    addEventListener('keydown', (e) => this.#onKey(e));
  }

  /** @param {import('./places.js').Place} place */
  open(place) {
    const { box } = this,
      isFirst = box.dataset.kind === undefined;
    // A link within the essay keeps the figures as they are.
    if (place.kind === 'chapter' && this.shown?.scrollTo) return this.shown.scrollTo(place.section);
    this.close();
    box.dataset.kind = place.kind;
    // On a phone the window scrolls, otherwise the box.
    for (const scrolled of [box, document.documentElement]) scrolled.scrollTop = 0;
    const shown = this.#draw(place);
    this.shown = shown;
    shown.opened.then(() => {
      if (this.shown === shown) box.dataset.ready = location.hash;
    });
    const title = box.querySelector('h1');
    document.title = place.kind === 'landing' ? 'Synod: how machines agree' : `${title?.textContent} – Synod`;
    // The next Tab leads into the new step, and a screen reader begins with its title.
    if (!isFirst) title?.focus({ preventScroll: true });
  }

  close() {
    document.title = this.title;
    if (this.shown) {
      this.shown.stop();
      this.box.replaceChildren();
    }
    this.shown = null;
    delete this.box.dataset.ready;
    byId('place-course').href = progress().last || '#learn/1';
  }

  /** @param {import('./places.js').Place} place @returns {Shown} */
  #draw(place) {
    const { box, notices } = this;
    if (place.kind === 'landing') return landing(box, notices);
    if (place.kind === 'chapter') return chapter(box, place.section, notices);
    if (place.kind === 'figure') return embedded(box, place.part, notices);
    if (place.isUnknown) notices.showError('This link names no challenge. Here is the first one.');
    return new Exercise(box, place.part, notices);
  }

  /** @param {KeyboardEvent} e */
  #onKey(e) {
    const target = /** @type {HTMLElement} */ (e.target),
      isModified = e.altKey || e.ctrlKey || e.metaKey || e.shiftKey;
    if (!this.shown || !KEYS[e.key] || e.defaultPrevented || isModified) return;
    if (target.closest('input, select, dialog, .wide')) return;
    const scope = this.box.dataset.kind === 'chapter' ? target.closest('.figure') : this.box,
      control = scope?.querySelector(KEYS[e.key]);
    if (!(control instanceof HTMLElement)) return;
    e.preventDefault();
    control.click();
  }
}
