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
 * The reader's progress in each part, so that Back returns to it.
 * @type {Map<Part, {moves:unknown[], answer?:number, isWon?:boolean}>}
 */
const PROGRESS = new Map();

const WON = 'You have reached the goal.';
/** Advice after a move that has not won. @type {Record<string, string>} */
const SETBACKS = { missed: 'Not yet. Try another fault.', lost: 'This can no longer succeed.' };

/**
 * @param {HTMLElement} box @param {string} name such as `two-leaders/2`; empty for the first challenge
 * @returns {import('./challenges.js').Picture}
 */
export function drawChallenge(box, name) {
  const found = PARTS.findIndex((one) => one.address === `#challenge/${name}`);
  if (found < 0 && name) toast('This link names no challenge. Here is the first one.');
  const at = Math.max(0, found);
  const { challenge, part } = PARTS[at];

  const progress = PROGRESS.get(part) ?? { moves: [] };
  PROGRESS.set(part, progress);
  const place = h('div', { class: 'picture' });
  const todo = h('p', { class: 'todo', role: 'status', hidden: !part.todo }, part.todo);
  const reason = h('div', { class: 'reason', 'aria-live': 'polite', tabindex: -1 });
  const explain = (/** @type {string} */ verdict) => {
    update(reason, h('p', {}, h('b', {}, `${verdict} `), part.why));
    if (todo.contains(document.activeElement)) reason.focus({ preventScroll: true });
    put(todo, { hidden: true });
    reason.scrollIntoView({ block: 'nearest' });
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
    part.question && question(part.question, progress, explain),
    todo,
    hints(part.hints),
    reason,
  );

  /** Number of moves after which the goal was first out of reach. */ let lostAfter = Infinity;
  const picture = part.picture(place, (standing, moves) => {
    progress.moves = moves;
    progress.isWon = standing === 'won';
    put(place, { 'data-standing': standing });
    if (part.question) return;
    if (standing === 'won') return explain(WON);

    if (moves.length < lostAfter) lostAfter = standing === 'lost' ? moves.length : Infinity;
    const count = standing === 'lost' ? moves.length - lostAfter + 1 : 1;
    const text = `Take back the last ${count > 1 ? `${count} moves` : 'move'}`;
    const setback = SETBACKS[standing];
    const onclick = () => {
      // The button is about to go.
      todo.focus({ preventScroll: true });
      picture.open(moves.slice(0, -count));
    };
    const back = h('button', { type: 'button', class: 'verb', text, onclick });
    update(reason);
    update(todo, setback ?? part.todo, !!setback && back);
    put(todo, { hidden: false, tabindex: -1 });
    if (standing === 'lost') todo.scrollIntoView({ block: 'nearest' });
  });
  if (progress.isWon) explain(WON);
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
  return { open: () => picture.open(progress.moves), stop: () => picture.stop?.() };
}

/** @param {Challenge} current */
function list(current) {
  const links = CHALLENGES.map((one) =>
    h('a', { href: `#challenge/${one.id}`, text: one.title, 'aria-current': one === current && 'page' }),
  );
  return h('nav', { class: 'challenge-list', 'aria-label': 'Challenges' }, ...links);
}

/**
 * @param {NonNullable<Part['question']>} question @param {{answer?:number}} progress
 * @param {(verdict:string) => void} explain
 */
function question({ ask, answers, right }, progress, explain) {
  const choose = (/** @type {number} */ i) => {
    progress.answer = i;
    buttons.forEach((button, k) => put(button, { 'aria-pressed': String(k === i) }));
    explain(i === right ? 'That is right.' : `Not quite. ${answers[right]}.`);
  };
  const buttons = answers.map((text, i) =>
    h('button', { type: 'button', class: 'answer', 'aria-pressed': 'false', text, onclick: () => choose(i) }),
  );
  if (progress.answer !== undefined) choose(progress.answer);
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
