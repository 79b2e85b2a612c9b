// @ts-check
/** The landing view: three nodes that hold `x = 1`, and a leader to crash. */

import { THREE_NODES } from '../data/script.js';
import { leaderOf } from '../data/view.js';
import { h, put } from '../shell/dom.js';
import { election } from '../sim/story.js';
import { Run } from './run.js';

/** @typedef {import('./run.js').NodeView} NodeView */

/** Value of `x` at a node, from the entries that it has committed. @param {NodeView} n */
export function valueOfX(n) {
  const entry = n.log.findLast(([index, , label]) => index <= n.committed && label.startsWith('x='));
  return entry ? entry[2].replace('=', ' = ') : 'no value';
}

/** Moment at which the loss of a leader at `t` is over. @param {any} trace @param {number} t */
export function elected(trace, t) {
  const found = election(trace, t);
  return found?.winner ? found.won + 0.4e9 : null;
}

/**
 * The drawn view. `opened` resolves when its picture plays.
 * @typedef {{picture:Run, opened:Promise<void>}} Landing
 * @typedef {{complain:(text:string) => void, tip:import('./run.js').Does['tip']}} Does
 */

/** The view that was drawn while the page loaded. @type {Landing|null} */ let early = null;

/**
 * Draws the view while the page loads. The course takes it over.
 * @param {HTMLElement} box @param {Does} does
 */
export function drawEarly(box, does) {
  early = draw(box, does);
}

/** Returns the view that the box shows already, or draws it. @param {HTMLElement} box @param {Does} does */
export function landing(box, does) {
  const shown = early && box.contains(early.picture.box) ? early : draw(box, does);
  early = null;
  return shown;
}

/** @param {HTMLElement} box @param {Does} does @returns {Landing} */
function draw(box, { complain, tip }) {
  const place = h('div', { class: 'landing-picture' }),
    todo = h('p', { class: 'landing-todo', role: 'status', text: 'Click the leader to crash it.' }),
    start = h('a', { class: 'primary landing-start', href: '#learn/1', text: 'Start', hidden: true });
  const title = 'Computers crash and networks fail. How can several machines still agree?';
  box.replaceChildren(
    h(
      'div',
      { class: 'landing' },
      h('h1', { tabindex: -1, text: title }),
      place,
      todo,
      start,
      h(
        'p',
        { class: 'landing-more' },
        h('a', { href: '#sim', text: 'Open the lab' }),
        h('a', { href: '#verdicts', text: 'Check my own history' }),
      ),
    ),
  );
  const done = () => {
    put(todo, { text: 'The others elected a new leader. Nothing was lost. Why?' });
    start.hidden = false;
    box.dataset.state = 'why';
  };
  box.dataset.state = 'act';
  const say = (/** @type {string} */ text) => put(todo, { text }),
    picture = threeNodes(place, { done, finish: done, say, complain, tip }),
    opened = picture.open();
  picture.allow();
  return { picture, opened };
}

/** @param {HTMLElement} box @param {import('./run.js').Does} does */
function threeNodes(box, does) {
  return new Run(
    box,
    {
      script: THREE_NODES,
      from: 1,
      at: 1.6,
      bare: true,
      inside: valueOfX,
      says: () => '',
      click: (id, v) => {
        const leader = leaderOf(v);
        if (!leader) return 'The others are electing a leader. Wait a moment.';
        const down = v.nodes.find((n) => !n.up);
        if (down) return `${down.id} has crashed, and ${leader.id} leads now. Nothing was lost. Why?`;
        if (id !== leader.id)
          return `${id} is a follower. The leader, ${leader.id}, has two rings: click it.`;
        return { label: `crash ${id}`, line: `crash ${id}` };
      },
      until: elected,
    },
    does,
  );
}
