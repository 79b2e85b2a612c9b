// @ts-check
/** The landing view: three nodes that hold Ann's $100, and a leader to crash. */

import { installation } from '../data/ask.js';
import { THREE_NODES } from '../data/script.js';
import { leaderOf } from '../data/view.js';
import { list } from '../data/words.js';
import { h, put } from '../shell/dom.js';
import { Run } from './run.js';

/** @typedef {import('../data/trace.js').Trace} Trace @typedef {import('./challenges.js').Picture} Picture */

/** @type {import('./run.js').Plan} */
const PLAN = {
  script: THREE_NODES,
  from: 1.1,
  at: 1.6,
  topics: ['heartbeats', 'election'],
  endless: true,
  // A restarted node has its log, but learns from a leader what is committed.
  inside: (n) => (n.committed ? balance(n.log.filter(([index]) => index <= n.committed)) : '…'),
  until: elected,
};

const CLICK_LEADER = 'Click the leader to crash it.';

/** The view that was drawn while the page loaded. @type {Picture|null} */ let early = null;

/** Draws and opens the view while the page loads. `drawLanding` takes it over. @param {HTMLElement} box */
export function drawEarly(box) {
  const run = draw(box);
  const opened = run.open();
  early = { open: () => opened, stop: () => run.stop() };
}

/** Returns the view that the box shows already, or draws it. @param {HTMLElement} box @returns {Picture} */
export function drawLanding(box) {
  const shown = early && box.querySelector('.landing') ? early : draw(box);
  early = null;
  return shown;
}

/** @param {HTMLElement} box */
function draw(box) {
  const place = h('div', { class: 'picture' });
  const todo = h('p', { class: 'landing-todo', role: 'status', text: CLICK_LEADER });
  box.replaceChildren(
    h(
      'div',
      { class: 'landing' },
      h('h1', {
        tabindex: -1,
        text: 'Computers crash and networks fail. How can several machines still agree?',
      }),
      place,
      todo,
      h('a', { class: 'way', href: '#chapter', text: 'Read the essay' }),
      installation && h('a', { class: 'landing-manual', href: 'manual/index.html', text: 'Manual' }),
    ),
  );

  return new Run(place, { ...PLAN, onFrame: (v) => put(todo, { text: advice(v) }) });
}

/** Says what the visitor can do now. @param {import('../data/view.js').View} v */
function advice(v) {
  const leader = leaderOf(v);
  const down = v.nodes.filter((n) => !n.up).map((n) => n.id);
  if (v.nodes.length - down.length < v.quorum)
    return `A leader needs two of the three nodes, but ${list(down)} are down. Click one to restart it.`;
  if (!leader) return 'There is no leader. Watch the others elect one.';
  if (leader.epoch === 1) return CLICK_LEADER;
  const fate = balance(leader.log) === '$100' ? 'survived' : 'was lost in';
  return `Ann’s $100 ${fate} the election. Click any node to crash or restart it.`;
}

/** @param {import('../data/trace.js').NodeState['log']} log */
function balance(log) {
  return log.findLast(([, , label]) => label.startsWith('Ann='))?.[2].replace('Ann=', '') ?? '$0';
}

/** Returns the moment of the first election after `t`. @param {Trace} trace @param {number} t */
function elected(trace, t) {
  return trace.header.marks.find((mark) => mark.kind === 'leader' && mark.t > t)?.t ?? null;
}
