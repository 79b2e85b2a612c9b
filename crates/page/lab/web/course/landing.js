// @ts-check
/** The landing view: three nodes that hold `x = 1`, and a leader to crash. */

import { installation } from '../data/ask.js';
import { THREE_NODES } from '../data/script.js';
import { leaderOf, view } from '../data/view.js';
import { calm, h, put } from '../shell/dom.js';
import { progress } from './progress.js';
import { Run, crashOrRestart } from './run.js';

/** @typedef {import('./run.js').NodeView} NodeView */

/** Value of `x` at a node, from the entries that it has committed. @param {NodeView} n */
export function valueOfX(n) {
  const entry = n.log.findLast(([index, , label]) => index <= n.committed && label.startsWith('x='));
  return entry ? entry[2].replace('=', ' = ') : 'no value';
}

/** Returns the moment of the first election after `t`. @param {Trace} trace @param {number} t */
export function elected(trace, t) {
  return trace.header.marks.find((mark) => mark.kind === 'leader' && mark.t > t)?.t ?? null;
}

/**
 * The drawn view. `opened` resolves when its picture plays.
 * @typedef {{picture:Run, opened:Promise<void>, stop:() => void}} Landing
 * @typedef {Pick<import('./run.js').Callbacks, 'showError'|'tip'>} Callbacks
 * @typedef {import('../data/trace.js').Trace} Trace
 */

/** The view that was drawn while the page loaded. @type {Landing|null} */ let early = null;

/**
 * Draws the view while the page loads. The course takes it over.
 * @param {HTMLElement} box @param {Callbacks} callbacks
 */
export function drawEarly(box, callbacks) {
  early = draw(box, callbacks);
}

/**
 * Returns the view that the box shows already, or draws it.
 * @param {HTMLElement} box
 * @param {Callbacks} callbacks
 */
export function landing(box, callbacks) {
  const shown = early && box.contains(early.picture.box) ? early : draw(box, callbacks);
  early = null;
  return shown;
}

/** @param {HTMLElement} box @param {Callbacks} callbacks @returns {Landing} */
function draw(box, { showError, tip }) {
  const { last } = progress(),
    place = h('div', { class: 'figure' }),
    todo = h('p', { class: 'landing-todo', role: 'status', text: 'Click the leader to crash it.' }),
    title = 'Computers crash and networks fail. How can several machines still agree?';
  box.replaceChildren(
    h(
      'div',
      { class: 'landing' },
      h('h1', { tabindex: -1, text: title }),
      place,
      todo,
      h(
        'p',
        { class: 'landing-ways' },
        h('a', { class: 'landing-read', href: '#chapter', text: 'Read the essay' }),
        h('a', {
          class: 'landing-start',
          href: last || '#learn/1',
          text: `${last ? 'Continue' : 'Take'} the course`,
        }),
      ),
      h(
        'p',
        { class: 'landing-more' },
        h('a', { href: '#sim', text: 'Open the lab' }),
        h('a', { href: '#verdicts', text: 'Check a history' }),
        installation && h('a', { href: 'manual/index.html', text: 'Manual' }),
      ),
    ),
  );
  const announce = (/** @type {string} */ text) => put(todo, { text });
  const done = (/** @type {Trace} */ trace, /** @type {number} */ t) => {
    const leader = leaderOf(view(trace, elected(trace, t) ?? t)),
      isKept = leader?.log.some(([, , label]) => label === 'x=1');
    announce(
      `x = 1 ${isKept ? 'survived' : 'was lost in'} the election. Click any node to crash or restart it.`,
    );
    box.dataset.state = 'why';
  };
  box.dataset.state = 'act';
  const picture = new Run(place, PLAN, { done, finish: () => {}, announce, showError, tip, still: calm() }),
    opened = picture.open();
  picture.allow();
  return { picture, opened, stop: () => picture.stop() };
}

/** @type {import('./run.js').Plan} */
const PLAN = {
  script: THREE_NODES,
  from: 1.1,
  at: 1.6,
  topics: ['heartbeats', 'election'],
  anyTime: true,
  endless: true,
  // A restarted node has its log, but learns from a leader what is committed.
  inside: (n) => (n.committed ? valueOfX(n) : '…'),
  click: crashOrRestart,
  until: elected,
};
