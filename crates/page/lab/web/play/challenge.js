// @ts-check
/** The view of one challenge: its goal, a picture to act in, hints, and the reason once it is reached. */

import { h, put, update } from '../shell/dom.js';
import { toast } from '../shell/notices.js';
import { CHALLENGES } from './challenges.js';

/**
 * @typedef {import('./challenges.js').Challenge} Challenge
 * @typedef {import('./challenges.js').Part} Part
 */

/** All parts in order, with their addresses. */
const PARTS = CHALLENGES.flatMap((challenge) =>
  challenge.parts.map((part, i) => ({
    challenge,
    part,
    address: `#challenge/${challenge.id}${i ? `/${i + 1}` : ''}`,
  })),
);

/**
 * @param {HTMLElement} box @param {string} name such as `two-leaders/2`; empty for the first challenge
 * @returns {import('./challenges.js').Picture}
 */
export function drawChallenge(box, name) {
  const found = PARTS.findIndex((one) => one.address === `#challenge/${name}`);
  if (found < 0 && name) toast('This link names no challenge. Here is the first one.');
  const at = Math.max(0, found);
  const { challenge, part } = PARTS[at];

  const place = h('div', { class: 'picture' });
  const todo = h('p', { class: 'todo', role: 'status', text: part.todo, hidden: !part.todo });
  const reason = h('div', { class: 'reason', 'aria-live': 'polite' });
  const explain = (/** @type {string} */ verdict) => {
    update(reason, h('p', {}, h('b', {}, `${verdict} `), part.why));
    put(todo, { hidden: true });
  };
  const next = h('a', {
    class: 'way',
    href: PARTS[at + 1]?.address ?? '#sim',
    text: PARTS[at + 1] ? 'Next' : 'On to the lab',
  });
  const words = h(
    'div',
    { class: 'challenge-words' },
    h('h1', { tabindex: -1, text: challenge.title }),
    h('p', { text: challenge.goal }),
    part.title && h('h2', { text: part.title }),
    h('p', { text: part.text }),
    part.question && question(part.question, explain),
    todo,
    hints(part.hints),
    reason,
  );

  const picture = part.picture(place, {
    done: () => explain('You have reached the goal.'),
    announce: (text) => put(todo, { text, hidden: false }),
  });
  const refresh = () => put(lab, { href: picture.lab?.() });
  const lab =
    picture.lab &&
    h('a', { href: '#sim', text: 'Open in the lab', onpointerdown: refresh, onfocus: refresh });
  box.replaceChildren(
    list(challenge),
    h('article', { class: 'challenge' }, words, place, h('p', { class: 'challenge-ways' }, next, lab)),
  );
  // On a phone, the list is wider than the screen.
  box.querySelector('[aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'center' });
  return picture;
}

/** @param {Challenge} current */
function list(current) {
  const links = CHALLENGES.map((one) =>
    h('a', { href: `#challenge/${one.id}`, text: one.title, 'aria-current': one === current && 'page' }),
  );
  return h('nav', { class: 'challenge-list', 'aria-label': 'Challenges' }, ...links);
}

/** @param {NonNullable<Part['question']>} question @param {(verdict:string) => void} explain */
function question({ ask, answers, right }, explain) {
  const buttons = answers.map((text, i) => {
    const onclick = () => {
      buttons.forEach((button, k) => put(button, { 'aria-pressed': String(k === i) }));
      explain(i === right ? 'That is right.' : `Not quite. ${answers[right]}.`);
    };
    return h('button', { type: 'button', class: 'answer', 'aria-pressed': 'false', text, onclick });
  });
  return h('div', { class: 'question' }, h('b', { text: ask }), h('div', { class: 'answers' }, ...buttons));
}

/** Returns hints, each of which contains the next. @param {string[]} [texts] @returns {HTMLElement|null} */
function hints(texts = [], at = 0) {
  if (at === texts.length) return null;
  const summary = h('summary', { text: `Hint ${at + 1} of ${texts.length}` });
  return h(
    'details',
    { class: 'challenge-hint' },
    summary,
    h('p', { text: texts[at] }),
    hints(texts, at + 1),
  );
}
