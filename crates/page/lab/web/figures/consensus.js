// @ts-check
/** The definition of consensus, which needs no simulation. */

import { s } from '../shell/dom.js';
import { arrow, beside, canvas, disc, label, pill } from './signs.js';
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
  question: {
    ask: 'Which outcome is consensus?',
    right: 'D',
    replies: {
      A: 'its nodes decide differently.',
      B: 'nobody proposed Eve.',
      C: 'a running node never decides.',
      D: 'all running nodes decide on the same proposal.',
    },
  },
  choices: [{ label: 'Check the outcomes', load: loadOutcomes }],
});
