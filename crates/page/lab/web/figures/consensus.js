// @ts-check
/** Figures about two definitions, which need no simulation: consensus, and quorums. */

import { list } from '../data/words.js';
import { put, s } from '../shell/dom.js';
import { action } from './figure.js';
import { arrow, beside, canvas, disc, label, line, person, pill } from './signs.js';
import { narrate, steps, story } from './story.js';

const PROPOSALS = ['Ann', 'Ben', 'Ben'];
const CRASHED = 'crashed';
const UNDECIDED = '…';
/** What the three nodes decide in each outcome. */
const OUTCOMES = [
  ['Ann', 'Ben', 'Ben'],
  ['Eve', 'Eve', 'Eve'],
  ['Ben', UNDECIDED, 'Ben'],
  ['Ann', 'Ann', CRASHED],
];

/** Returns the first property that an outcome lacks. @param {string[]} decisions */
function lacks(decisions) {
  const values = [...new Set(decisions.filter((one) => one !== CRASHED && one !== UNDECIDED))];
  if (values.length > 1) return 'agreement';
  if (!PROPOSALS.includes(values[0])) return 'validity';
  return decisions.includes(UNDECIDED) ? 'termination' : null;
}

/** @type {import('./story.js').Run['draw']} */
function drawOutcomes(t, size) {
  const columns = size.isNarrow ? 2 : 4;
  const width = size.width / columns;
  const panels = OUTCOMES.map((decisions, i) => {
    const top = { x: ((i % columns) + 0.5) * width, y: Math.floor(i / columns) * 190 };
    const rows = decisions.map((decision, k) => {
      const at = beside(top, 0, 56 + 38 * k);
      const isCrashed = decision === CRASHED;
      return s(
        'g',
        {},
        label(beside(at, -52, 0), PROPOSALS[k], 'strong', PROPOSALS[k]),
        arrow(beside(at, -33, 0), beside(at, -18, 0), 'muted'),
        disc(at, { id: `n${k + 1}`, r: 16, role: isCrashed ? CRASHED : '' }),
        !isCrashed &&
          pill(beside(at, 44, 0), decision, decision, decision === UNDECIDED ? 'dashed' : 'solid'),
      );
    });
    const lacking = lacks(decisions);
    const result = beside(top, 0, 168);
    return s(
      'g',
      {},
      label(beside(top, 0, 8), 'ABCD'[i], 'strong'),
      label(beside(top, -48, 28), 'proposes', 'small', 'muted'),
      label(beside(top, 44, 28), 'decides', 'small', 'muted'),
      ...rows,
      t >= i + 1 &&
        (lacking ? pill(result, `✗ no ${lacking}`, 'violation') : pill(result, '✓ consensus', 'committed')),
    );
  });
  return canvas(size, ...panels);
}

async function loadOutcomes() {
  const stateAt = (/** @type {number} */ t) => (t ? lacks(OUTCOMES[t - 1]) : undefined);
  const told = narrate(steps(0, OUTCOMES.length), stateAt, [
    [
      'Three nodes must decide who gets the name “ace”. Here are four ways in which that could end.',
      () => true,
    ],
    ['A: n1 gives the name to Ann, and the others give it to Ben.', (lacking) => lacking === 'agreement'],
    ['B: everyone agrees on Eve, but nobody proposed her.', (lacking) => lacking === 'validity'],
    ['C: n2 is running, but it never decides.', (lacking) => lacking === 'termination'],
    [
      'D is consensus. A crashed node need not decide, and the most popular proposal need not win.',
      (lacking) => lacking === null,
    ],
  ]);
  return { ...told, draw: drawOutcomes };
}

export const PROPERTIES = story({
  height: 184,
  narrowHeight: 374,
  question: { ask: 'Which outcome is consensus?', answers: ['A', 'B', 'C', 'D'], right: 'D' },
  choices: [{ label: 'Check the outcomes', load: loadOutcomes }],
});

const NODES = ['n1', 'n2', 'n3', 'n4', 'n5'];
const SIZES = [3, 2];

/** @type {import('./figure.js').Plan} */
export const QUORUMS = { height: 210, create: (figure) => new Quorums(figure) };

/** The reader picks a quorum for Ann's withdrawal, and then one for Ben's. */
class Quorums {
  /** @param {import('./figure.js').Figure} figure */
  constructor(figure) {
    this.figure = figure;
    this.size = SIZES[0];
    /** @type {string[]} */ this.ann = [];
    /** @type {string[]} */ this.ben = [];
    this.buttons = SIZES.map((size) => action(`Quorums of ${size}`, () => this.open(size)));
    figure.controls.append(...this.buttons);
  }

  async open(size = this.size) {
    this.size = size;
    this.ann = [];
    this.ben = [];
    this.buttons.forEach((button, i) => put(button, { 'aria-current': SIZES[i] === size && 'true' }));
    this.#show();
  }

  /** @param {import('./figure.js').Size} size */
  draw({ width, height }) {
    if (!width) return undefined;
    const gap = Math.min(100, width / NODES.length);
    const ann = { x: width / 2, y: 16 };
    const ben = { x: width / 2, y: height - 16 };

    const nodes = NODES.map((id, i) => {
      const at = { x: width / 2 + (i - 2) * gap, y: height / 2 };
      const owners = [this.ann.includes(id) && 'Ann', this.ben.includes(id) && 'Ben'].filter(Boolean);
      const tone = owners.length === 2 ? 'committed' : owners[0] || undefined;
      const onkeydown = (/** @type {KeyboardEvent} */ e) => {
        if (e.key !== 'Enter' && e.key !== ' ') return;
        e.preventDefault();
        this.#pick(id);
      };
      return s(
        'g',
        {},
        s(
          'g',
          {},
          owners.includes('Ann') && line(beside(ann, 0, 14), at, 'Ann'),
          owners.includes('Ben') && line(beside(ben, 0, -16), at, 'Ben'),
        ),
        s(
          'g',
          { class: 'handle', role: 'button', tabindex: 0, onclick: () => this.#pick(id), onkeydown },
          disc(at, { id, r: 29, tone, inside: owners.length === 2 ? 'both' : owners[0] || undefined }),
        ),
      );
    });
    const name = { role: 'group', 'aria-label': 'Five nodes' };
    return s(
      'svg',
      { class: 'canvas', viewBox: `0 0 ${width} ${height}`, ...name },
      person(ann, 'Ann'),
      person(ben, 'Ben'),
      ...nodes,
    );
  }

  /** Once both quorums are complete, a pick begins another one for Ben. @param {string} id */
  #pick(id) {
    if (this.ben.length === this.size) this.ben = [];
    const quorum = this.ann.length < this.size ? this.ann : this.ben;
    if (quorum.includes(id)) quorum.splice(quorum.indexOf(id), 1);
    else quorum.push(id);
    this.#show();
  }

  #show() {
    put(this.figure.says, { text: this.#caption() });
    this.figure.draw();
  }

  #caption() {
    const { size, ann, ben } = this;
    const shared = ben.filter((id) => ann.includes(id)).sort();
    if (ann.length < size) return `Click ${size} nodes to approve Ann’s withdrawal of the last $100.`;
    if (ben.length < size) return `Now click ${size} nodes for Ben’s withdrawal. Try to avoid Ann’s.`;
    if (!shared.length) return 'The quorums share no node, so both withdrawals go through: a split brain.';
    return `The quorums overlap in ${list(shared)}, so Ben is refused. Click other nodes to try again.`;
  }
}
