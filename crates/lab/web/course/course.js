// @ts-check
/**
 * The course: a landing view, eleven steps and some challenges. The address holds the place: `#learn/6`,
 * `#learn/6/2` for its second scene, and `#challenge/two-leaders`.
 *
 * Each scene has a picture, a prediction, an action and the reason. The prediction comes first: the picture
 * takes actions only after it.
 */

import { partsOf } from '../data/script.js';
import { calm, h, put } from '../shell/dom.js';
import { CHALLENGES } from './challenges.js';
import { landing } from './landing.js';
import { STEPS } from './steps.js';

/** @typedef {import('../data/trace.js').Trace} Trace @typedef {import('./run.js').Does} Does */
/** @typedef {{open:() => void|Promise<void>, allow:() => void, stop:() => void, lab:() => string}} Picture */
/**
 * @typedef {object} Scene
 * @property {string} [title]
 * @property {string} text
 * @property {string} [ask] the prediction; without one, the reader acts at once
 * @property {string[]} [answers]
 * @property {number|((trace:Trace) => string)} [right] index of the right answer, or the run's answer
 * @property {string} [todo] the action; without one, the answer is explained at once
 * @property {boolean} [free] the picture takes actions before the prediction too
 * @property {(trace:Trace, t:number) => string[]} why
 * @property {(box:HTMLElement, does:Does) => Picture} picture
 */
/** @typedef {{title:string, words:string, scenes:Scene[], cost?:string, uses?:string}} Step */
/**
 * @typedef {{kind:'landing'}|{kind:'step', step:number, scene:number}|{kind:'challenge', id:string,
 *   scene:number, isUnknown?:boolean}} Place
 */

/** Stands for the run in scenes that have none; their reasons do not look at it. */
const NO_RUN = /** @type {Trace} */ (/** @type {unknown} */ (undefined));
/** Up to this width the picture stands above the words. */
const NARROW_PX = 900;

/**
 * The place in the course that an address names; null if it names another part of the page.
 * @param {string} fragment
 * @returns {Place|null}
 */
export function coursePlace(fragment) {
  const [name, one = '', two = ''] = partsOf(fragment).place.split('/');
  const within = (/** @type {string} */ text, /** @type {number} */ most) =>
    Math.max(1, Math.min(most, Number.parseInt(text, 10) || 1));
  if (name === '' || (name === 'learn' && one === '')) return { kind: 'landing' };
  if (name === 'learn') {
    const step = within(one, STEPS.length);
    return { kind: 'step', step, scene: within(two, STEPS[step - 1].scenes.length) };
  }
  if (name !== 'challenge') return null;
  const found = CHALLENGES.find((challenge) => challenge.id === one);
  if (!found) return { kind: 'challenge', id: CHALLENGES[0].id, scene: 1, isUnknown: one !== '' };
  return { kind: 'challenge', id: found.id, scene: within(two, found.scenes.length) };
}

/** @param {number} step @param {number} [scene] */
function stepAddress(step, scene = 1) {
  return `#learn/${step}${scene > 1 ? `/${scene}` : ''}`;
}

/** @param {string} id @param {number} [scene] */
function challengeAddress(id, scene = 1) {
  return `#challenge/${id}${scene > 1 ? `/${scene}` : ''}`;
}

export class Course {
  /**
   * @param {HTMLElement} box
   * @param {{complain:(text:string) => void, say:(text:string) => void, tip:any}} does
   */
  constructor(box, does) {
    this.box = box;
    this.does = does;
    /** @type {Picture|null} */ this.picture = null;
    this.title = document.title;
  }

  /** @param {Place} place */
  open(place) {
    const first = this.box.dataset.kind === undefined;
    this.close();
    this.box.dataset.kind = place.kind;
    if (place.kind === 'landing') this.#landing();
    else if (place.kind === 'step') this.#step(place.step, place.scene);
    else this.#challenge(place.id, place.scene);
    if (place.kind === 'challenge' && place.isUnknown)
      this.does.complain('This link names no challenge. Here is the first one.');
    // On a phone the window scrolls, otherwise the box.
    for (const scrolled of [this.box, document.documentElement]) scrolled.scrollTop = 0;
    const title = this.box.querySelector('h1');
    document.title = place.kind === 'landing' ? 'Synod: how machines agree' : `${title?.textContent} – Synod`;
    // The next Tab leads into the new step, and a screen reader begins with its title.
    if (!first) title?.focus({ preventScroll: true });
  }

  close() {
    document.title = this.title;
    this.picture?.stop();
    this.picture = null;
  }

  /**
   * @param {(box:HTMLElement, does:Does) => Picture} make
   * @param {HTMLElement} box
   * @param {Does['done']} done
   * @param {Does['say']} say
   */
  #show(make, box, done, say) {
    const finish = (score = 0) => done(NO_RUN, score);
    const picture = make(box, { done, finish, say, complain: this.does.complain, tip: this.does.tip });
    this.#keep(picture, Promise.resolve(picture.open()));
    return picture;
  }

  /**
   * Keeps the shown picture, and marks when it is open.
   * @param {Picture} picture @param {Promise<void>} opened
   */
  #keep(picture, opened) {
    this.picture = picture;
    opened.then(() => {
      if (this.picture === picture) this.box.dataset.ready = location.hash;
    });
  }

  #landing() {
    const { picture, opened } = landing(this.box, this.does);
    this.#keep(picture, opened);
  }

  /** @param {number} number @param {number} scene */
  #step(number, scene) {
    const step = STEPS[number - 1],
      last = scene === step.scenes.length;
    const next = last
      ? number < STEPS.length
        ? { href: stepAddress(number + 1), name: STEPS[number].title }
        : { href: challengeAddress(CHALLENGES[0].id), name: 'the challenges' }
      : { href: stepAddress(number, scene + 1) };
    const before = scene > 1 ? stepAddress(number, scene - 1) : number > 1 ? stepAddress(number - 1) : '#';
    const dots = STEPS.map((one, i) => ({
      href: stepAddress(i + 1),
      text: String(i + 1),
      title: one.title,
      here: i + 1 === number,
    }));
    const about = { eyebrow: `Step ${number} of ${STEPS.length}`, title: step.title, words: step.words };
    const scenes = step.scenes.map((one, i) => ({
      href: stepAddress(number, i + 1),
      text: String(i + 1),
      title: one.title,
      here: i + 1 === scene,
    }));
    this.#scene(step.scenes[scene - 1], about, { next, before, dots, scenes, costs: last ? step : {} });
  }

  /** @param {string} id @param {number} scene */
  #challenge(id, scene) {
    const at = CHALLENGES.findIndex((one) => one.id === id),
      challenge = CHALLENGES[at],
      following = CHALLENGES[at + 1];
    const next =
      scene < challenge.scenes.length
        ? { href: challengeAddress(id, scene + 1), name: challenge.scenes[scene].title }
        : following
          ? { href: challengeAddress(following.id), name: following.title }
          : { href: '#sim', name: 'the lab' };
    const before =
      scene > 1
        ? challengeAddress(id, scene - 1)
        : at > 0
          ? challengeAddress(CHALLENGES[at - 1].id)
          : stepAddress(STEPS.length);
    const dots = CHALLENGES.map((one, i) => ({
      href: challengeAddress(one.id),
      text: String(i + 1),
      title: one.title,
      here: i === at,
    }));
    const about = {
      eyebrow: `Challenge ${at + 1} of ${CHALLENGES.length}`,
      title: challenge.title,
      words: challenge.words,
    };
    const scenes = challenge.scenes.map((one, i) => ({
      href: challengeAddress(id, i + 1),
      text: String(i + 1),
      title: one.title,
      here: i + 1 === scene,
    }));
    this.#scene(challenge.scenes[scene - 1], about, { next, before, dots, scenes, costs: {} });
  }

  /**
   * @param {Scene} scene @param {{eyebrow:string, title:string, words:string}} about
   * @param {{next:{href:string, name?:string}, before:string, dots:Link[], scenes:Link[],
   *   costs:{cost?:string, uses?:string}}} around
   */
  #scene(scene, about, around) {
    const picture = h('div', { class: 'step-picture' }),
      reason = h('section', { class: 'reason', hidden: true, 'aria-live': 'polite' }),
      todo = h('p', { class: 'todo', role: 'status', hidden: true }),
      next = h('a', { class: 'next', href: around.next.href }, 'Next', nameOf(around.next)),
      lab = h('a', { class: 'quiet', href: '#sim', 'data-lab': '', text: 'Open in the lab' });
    const state = (/** @type {'ask'|'act'|'why'} */ name) => {
      this.box.dataset.state = name;
      put(todo, { hidden: name !== 'act' });
      next.classList.toggle('primary', name === 'why');
    };
    /** @type {string|null} */ let guess = null;
    const isChallenge = this.box.dataset.kind === 'challenge';
    const done = (/** @type {Trace} */ trace, /** @type {number} */ t) => {
      const right = rightAnswer(scene, trace);
      reason.replaceChildren(
        ...[
          guess !== null && h('p', { class: 'guess', text: judged(guess, right) }),
          isChallenge && guess === null && h('p', { class: 'guess', text: 'You have reached the goal.' }),
          ...scene.why(trace, t).map((text) => rich('p', text)),
          ...costs(around.costs),
        ].filter(Boolean),
      );
      reason.hidden = false;
      state('why');
      show(reason);
    };
    const act = () => {
      put(todo, { text: scene.todo ?? '' });
      state('act');
      shown.allow();
      if (scene.todo) show(picture);
      else done(NO_RUN, 0);
    };
    const question = scene.ask ? ask(scene, (answer) => void (guess = answer), act) : null;
    this.box.replaceChildren(
      h(
        'article',
        { class: 'step' },
        h(
          'header',
          { class: 'step-head' },
          h('p', { class: 'eyebrow', text: about.eyebrow }),
          h('h1', { tabindex: -1, text: about.title }),
          around.scenes.length > 1 && links('scenes', 'Parts of this step', around.scenes),
          // The definition stands in the first part only.
          (around.scenes.length < 2 || around.scenes[0].here) && rich('p', about.words),
          scene.title && h('h2', { class: 'scene-title', text: scene.title }),
          rich('p', scene.text),
        ),
        picture,
        h('section', { class: 'step-words' }, question, todo, reason),
      ),
      h(
        'footer',
        { class: 'step-foot' },
        h('a', { class: 'quiet', href: around.before, text: 'Back' }),
        lab,
        next,
        // With the keyboard, the next step is nearer than all others.
        links('dots', 'All steps', around.dots),
      ),
    );
    state('ask');
    const say = (/** @type {string} */ text) => put(todo, { text, hidden: null });
    const shown = this.#show(scene.picture, picture, done, say);
    // The link names the run as it is at that moment.
    for (const event of ['pointerdown', 'focus', 'click'])
      lab.addEventListener(event, () => lab.setAttribute('href', shown.lab()));
    if (!question) act();
    else if (scene.free) shown.allow();
  }
}

/** Name of the place that *Next* opens. Small screens do not show it. @param {{name?:string}} next */
function nameOf({ name }) {
  return name ? h('span', { class: 'next-name', text: `: ${name}` }) : null;
}

/**
 * Brings something into sight on a small screen, where words and picture are not side by side.
 * @param {HTMLElement} el
 */
function show(el) {
  if (innerWidth <= NARROW_PX) el.scrollIntoView({ block: 'center', behavior: calm() ? 'auto' : 'smooth' });
}

/** @typedef {{href:string, text:string, title?:string, here:boolean}} Link */

/** @param {string} kind @param {string} label @param {Link[]} all */
function links(kind, label, all) {
  return h(
    'nav',
    { class: kind, 'aria-label': label },
    ...all.map(({ href, text, title, here }) =>
      h('a', {
        href,
        text,
        title,
        'aria-label': title && `${text}: ${title}`,
        'aria-current': here && 'step',
      }),
    ),
  );
}

/** @param {Scene} scene @param {(answer:string) => void} answered @param {() => void} then called once */
function ask(scene, answered, then) {
  let first = true;
  const buttons = (scene.answers ?? []).map((text) =>
    h('button', {
      type: 'button',
      class: 'answer',
      'aria-pressed': 'false',
      text,
      onclick: () => {
        if (!first) return;
        first = false;
        for (const button of buttons) {
          const chosen = button.textContent === text;
          put(button, { 'aria-pressed': String(chosen), 'aria-disabled': 'true' });
        }
        answered(text);
        then();
      },
    }),
  );
  return h(
    'div',
    { class: 'question' },
    h('h2', { text: scene.ask }),
    h('div', { class: 'answers', role: 'group', 'aria-label': 'Your prediction' }, ...buttons),
  );
}

/** @param {Scene} scene @param {Trace} trace @returns {string} */
function rightAnswer({ right, answers }, trace) {
  return typeof right === 'function' ? right(trace) : (answers?.[right ?? 0] ?? '');
}

/** @param {string} guess @param {string} right */
function judged(guess, right) {
  return guess === right
    ? `You said “${guess}”. That is right.`
    : `You said “${guess}”. The answer is “${right}”.`;
}

/** @param {{cost?:string, uses?:string}} step */
function costs({ cost, uses }) {
  if (!cost || !uses) return [];
  const pair = [
    h('dt', { text: 'Cost' }),
    h('dd', { text: cost }),
    h('dt', { text: 'Used for' }),
    h('dd', { text: uses }),
  ];
  return [h('dl', { class: 'step-costs' }, ...pair)];
}

/** Text in which `**` marks a term. @param {string} tag @param {string} text */
function rich(tag, text) {
  return h(tag, {}, ...text.split('**').map((part, i) => (i % 2 ? h('strong', { text: part }) : part)));
}
