// @ts-check
/**
 * One part of the course as an exercise: a picture, a prediction, an action and the reason. The picture takes
 * actions only after the prediction.
 */

import { calm, h, put, update } from '../shell/dom.js';
import { glossary } from './glossary.js';
import { PARTS, figureAddress, firstParts, partsIn } from './places.js';
import { progress, saveProgress } from './progress.js';
import { check, costs, drawPicture, figureBox, labLink, paragraph, showsAnswer } from './scene.js';

/** @typedef {import('./places.js').Part} Part */

const OTHER_FRAME = `The picture is not showing the case in the question. Play that case to its end to check
  your answer.`;

export class Exercise {
  /** @param {HTMLElement} box @param {Part} part @param {import('./course.js').Notices} notices */
  constructor(box, part, notices) {
    const { scene } = part;
    this.box = box;
    this.part = part;
    /** @type {string|null} */ this.guess = null;
    /** The right answer, once the run is explained. @type {string|undefined} */ this.right = undefined;
    this.verdict = h('p', { key: 'verdict' });
    this.figure = figureBox(scene);
    this.reason = h('section', { class: 'reason', hidden: true, 'aria-live': 'polite' });
    this.todo = h('p', { class: 'todo', role: 'status', hidden: true });
    this.answers = (scene.answers ?? []).map((text) => {
      const onclick = () => this.#answer(text);
      return h('button', { type: 'button', class: 'answer', 'aria-pressed': 'false', text, onclick });
    });
    const answers = h('div', { class: 'answers', role: 'group', 'aria-label': 'Answers' }, ...this.answers),
      question = scene.ask && h('div', { class: 'question' }, h('h2', { text: scene.ask }), answers),
      words = h('div', { class: 'step-words' }, question, this.todo, hints(scene.hints), this.reason),
      lab = labLink(() => this.picture);
    box.replaceChildren(h('article', { class: 'step' }, head(part), this.figure, words), foot(part, lab));
    box.dataset.state = 'ask';
    saveProgress(part.address, false);
    /** @type {import('./course.js').Picture} */
    this.picture = drawPicture(scene, this.figure, {
      ...notices,
      still: calm(),
      begin: () => this.#withdraw(),
      done: (run, t) => this.#explain(run, t),
      announce: (text) => put(this.todo, { text, hidden: !text }),
    });
    this.opened = Promise.resolve(this.picture.open()).then(() =>
      put(lab, { hidden: !this.picture.lab?.() }),
    );
    if (scene.shows)
      new MutationObserver(() => this.#mark()).observe(this.figure, { subtree: true, childList: true });
    if (!question) this.#act();
    else if (scene.free) this.picture.allow();
  }

  stop() {
    this.picture.stop();
  }

  /** @param {string} text */
  #answer(text) {
    if (this.guess !== null) return;
    this.guess = text;
    for (const button of this.answers)
      put(button, { 'aria-pressed': String(button.textContent === text), 'aria-disabled': 'true' });
    this.#act();
    if (this.box.dataset.state === 'act') reveal(this.todo);
  }

  #act() {
    const { todo } = this.part.scene;
    put(this.todo, { text: todo, hidden: !todo });
    this.box.dataset.state = 'act';
    this.picture.allow();
    if (!todo && this.reason.hidden) this.#explain(undefined, 0);
  }

  /** @param {unknown} run @param {unknown} t */
  #explain(run, t) {
    const { scene, step, address } = this.part,
      { guess } = this;
    // An answer of the simulator can arrive after the reader has left.
    if (!this.figure.isConnected || (scene.ask && guess === null)) return;
    check(scene, run, t);
    this.right = typeof scene.right === 'function' ? scene.right(run) : scene.answers?.[scene.right ?? 0];
    update(
      this.reason,
      this.verdict,
      ...scene.why(run, t).map(paragraph),
      scene === step.scenes.at(-1) && costs(step),
    );
    put(this.todo, { hidden: true });
    if (!this.reason.hidden) return this.#mark();
    this.reason.hidden = false;
    this.box.dataset.state = 'why';
    this.#mark();
    saveProgress(address, true);
    // Below the picture, the whole reason would push the result off the screen.
    const isBeside = this.reason.getBoundingClientRect().right < this.figure.getBoundingClientRect().left;
    reveal(isBeside ? this.reason : this.reason.querySelector('p:not([hidden])'));
  }

  /** Judges the prediction, but only beside a frame that shows the answer. */
  #mark() {
    const { guess, right } = this,
      { scene, kind } = this.part,
      isShown = !this.reason.hidden && showsAnswer(scene, this.figure),
      isWrong = guess !== null && guess !== right,
      praise = guess === null ? (kind === 'challenge' ? 'You have reached the goal.' : '') : 'That is right.',
      text = !isShown ? OTHER_FRAME : isWrong ? `Not quite. The answer is “${right}”.` : praise;
    for (const button of this.answers) {
      const own = button.textContent;
      put(button, { 'data-mark': isShown && (own === right ? 'right' : own === guess && 'wrong') });
    }
    put(this.verdict, {
      text,
      hidden: !text,
      class: isShown ? `guess ${isWrong ? 'wrong' : 'right'}` : 'quiet-text',
    });
  }

  /** Removes the explanation of a run that is no longer on screen. */
  #withdraw() {
    if (this.reason.hidden) return;
    this.reason.hidden = true;
    this.#mark();
    this.#act();
  }
}

/** @param {HTMLElement|null} el */
function reveal(el) {
  el?.scrollIntoView({ block: 'nearest', behavior: calm() ? 'auto' : 'smooth' });
}

/** Returns hints, each of which contains the next. @param {string[]} [texts] @returns {HTMLElement|null} */
function hints(texts = [], at = 0) {
  if (at === texts.length) return null;
  const summary = h('summary', { text: `Hint ${at + 1} of ${texts.length}` });
  return h('details', { class: 'step-hint' }, summary, paragraph(texts[at]), hints(texts, at + 1));
}

/** @param {Part} here */
function head(here) {
  const { kind, number, step, scene } = here,
    count = `${kind === 'step' ? 'Step' : 'Challenge'} ${number} of ${firstParts(kind).length}`,
    parts = partsIn(step).map((one) => link([one], here, String(one.part), one.scene.title));
  return h(
    'header',
    { class: 'step-head' },
    h('p', { class: 'eyebrow', text: count }),
    h('h1', { tabindex: -1, text: step.title }),
    parts.length > 1 && h('nav', { class: 'scenes', 'aria-label': 'Parts of this step' }, ...parts),
    (here.part === 1 || kind === 'challenge') && paragraph(step.words),
    scene.title && h('h2', { class: 'scene-title', text: scene.title }),
    paragraph(scene.text),
  );
}

/** @param {Part} here @param {HTMLElement} lab */
function foot(here, lab) {
  const at = PARTS.indexOf(here),
    dialog = h('dialog', { class: 'contents', 'aria-label': 'Contents and glossary' }),
    onclick = () => showContents(dialog, here),
    steps = firstParts(here.kind).map(({ step, number }) =>
      link(partsIn(step), here, `${number}`, step.title),
    );
  return h(
    'footer',
    { class: 'step-foot' },
    h('a', { class: 'quiet', rel: 'prev', href: PARTS[at - 1]?.address ?? '#', title: 'Back (←)' }, 'Back'),
    h('button', { type: 'button', class: 'quiet', 'aria-haspopup': 'dialog', onclick }, 'Contents'),
    lab,
    h('a', { class: 'next', rel: 'next', href: PARTS[at + 1]?.address ?? '#sim', title: 'Next (→)' }, 'Next'),
    // With the keyboard, the next step is nearer than all others.
    h('nav', { class: 'dots', 'aria-label': 'All steps' }, ...steps),
    dialog,
  );
}

/**
 * Returns a link to the first of some parts. It shows if the reader has finished them all.
 * @param {Part[]} parts @param {Part} here @param {string} text @param {string} [title]
 */
function link(parts, here, text, title) {
  const { done } = progress(),
    isDone = parts.every((part) => done.includes(part.address));
  return h('a', {
    href: parts[0].address,
    text,
    title,
    'aria-label': [text, title, isDone && 'finished'].filter(Boolean).join(', '),
    'aria-current': parts.includes(here) && 'step',
    'data-done': isDone,
  });
}

/** @param {HTMLDialogElement} dialog @param {Part} here */
function showContents(dialog, here) {
  const item = (/** @type {Part} */ { step }) => {
    const parts = partsIn(step),
      links = parts.map((one) => one.scene.title && link([one], here, one.scene.title));
    return h('li', {}, link(parts, here, step.title), parts.length > 1 && h('p', {}, ...links));
  };
  dialog.replaceChildren(
    h(
      'div',
      { class: 'contents-head' },
      h('a', { href: '#chapter', text: 'Read the essay' }),
      here.kind === 'step' && h('a', { href: figureAddress(here), text: 'This figure alone' }),
      h('button', { type: 'button', class: 'soft', text: 'Close', onclick: () => dialog.close() }),
    ),
    h('p', { class: 'quiet-text', text: 'Keys: ← and → change the part. Comma and period step by event.' }),
    h('h2', { text: 'Steps' }),
    h('ol', {}, ...firstParts('step').map(item)),
    h('h2', { text: 'Challenges' }),
    h('ol', {}, ...firstParts('challenge').map(item)),
    h('h2', { text: 'Glossary' }),
    glossary(),
  );
  dialog.showModal();
}
