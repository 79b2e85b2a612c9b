// @ts-check
/** The faults that break consensus, from the fault matrix, and the lessons. Each opens a run. */

import { h, update } from '../shell/dom.js';
import { installation } from '../data/ask.js';
import { request } from '../data/request.js';
import { aboutFault } from '../data/faults.js';
import { LESSONS } from '../data/lessons.js';
import { aboutProtocol } from '../data/protocols.js';
import { simAddress } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { withOwnEpochs } from '../data/words.js';

/**
 * @typedef {{protocol:string, fault:string, runs:number, unsafe_runs:number, stalled_runs:number,
 * faults:number,
 * as_expected:boolean, served:boolean, example?:{seed:number, violation:{t:number, promise:string,
 * detail:string}}}} Cell
 * @typedef {{nodes:number, seeds:number, until:number, cells:Cell[]}} Matrix
 */

/**
 * Faults that the protocols cannot tolerate: the consequence, and the assumption that the fault breaks.
 * @type {Record<string, [string, string]>}
 */
const BREAKS = {
  'majority-lies': [
    'Disks that lie lose committed writes',
    'A write counts as committed when a majority has synced it. Here the copies were only in memory.',
  ],
  'older-copy-unseen': [
    'A restored disk loses committed writes',
    'Two majorities may share only one node. If that node forgets a write, the next leader lacks it.',
  ],
  'lease-broken': [
    'A slow clock causes stale reads',
    `A leader with a lease answers reads alone. It trusts its clock to end the lease before the next
      election.`,
  ],
  'majority-down': [
    'Too many crashes stop all writes',
    'Every write needs a majority. The remaining nodes wait, and lose no committed data.',
  ],
  'majority-cut-off': [
    'Too many cut links stop all writes',
    'No group of nodes is a majority. If the groups continued alone, their logs would differ.',
  ],
};
const MS = 1e6;

/** Draws the page, once. @param {HTMLElement} box @param {(why:string) => void} showError */
export async function drawMatrix(box, showError) {
  if (box.firstChild) return;
  /** @type {Matrix} */ const matrix = await request('matrix/matrix.json');
  const faultsOf = (/** @type {(cell:Cell) => unknown} */ is) => matrix.cells.filter(is).map((c) => c.fault),
    broken = new Set([...faultsOf((cell) => cell.unsafe_runs), ...faultsOf((cell) => cell.stalled_runs)]),
    tolerated = [...new Set(faultsOf((cell) => !broken.has(cell.fault)))];
  update(
    box,
    h(
      'header',
      { class: 'page-head' },
      h('p', { class: 'eyebrow', text: 'Faults' }),
      h('h1', { text: `${broken.size} faults that break consensus, and ${tolerated.length} that do not` }),
      h('p', { text: about(matrix) }),
    ),
    h(
      'section',
      { class: 'tables' },
      h('div', { class: 'breaks' }, ...[...broken].map((fault) => card(matrix, fault, showError))),
      ...lessons(),
      h('h2', { text: 'Tolerated faults' }),
      toleratedFaults(matrix, tolerated),
      command(),
    ),
  );
}

/**
 * A fault that breaks a guarantee, with the reason and the cell of each protocol.
 * @param {Matrix} matrix @param {string} fault @param {(why:string) => void} showError
 */
function card(matrix, fault, showError) {
  const cells = matrix.cells.filter((cell) => cell.fault === fault),
    isUnsafe = cells.some((cell) => cell.unsafe_runs),
    [title, why] = BREAKS[fault] ?? [fault, 'The protocols should tolerate this fault. This is a bug.'];
  const rows = cells.flatMap((cell) => [
    h('dt', { text: aboutProtocol(cell.protocol)?.name ?? cell.protocol }),
    h('dd', {}, button(matrix, cell, showError)),
  ]);
  return h(
    'article',
    { class: isUnsafe ? 'unsafe' : 'stalled', 'data-fault': fault },
    h(
      'p',
      { class: 'quiet-text' },
      `Breaks ${isUnsafe ? 'safety' : 'progress'} · `,
      h('code', { text: fault }),
    ),
    h('h2', { text: title }),
    h('p', { text: aboutFault(fault) }),
    h('p', {}, h('strong', { text: 'Why: ' }), why),
    h('dl', {}, ...rows),
  );
}

/** @param {Matrix} matrix */
function about({ cells, seeds, nodes }) {
  const sum = (/** @type {'runs'|'faults'} */ key) =>
    cells.reduce((all, cell) => all + cell[key], 0).toLocaleString('en');
  return (
    `Each cell stands for ${seeds} random runs with ${nodes} nodes and one kind of fault: ${sum('runs')} ` +
    `runs and ${sum('faults')} faults in total. A protocol fails when a fault breaks one of its ` +
    'assumptions. Click a cell to open a run at the moment of its violation.'
  );
}

/** @param {Matrix} matrix @param {string[]} faults */
function toleratedFaults({ cells }, faults) {
  const runs = cells.filter((cell) => faults.includes(cell.fault)).reduce((sum, cell) => sum + cell.runs, 0);
  const text = `The other ${faults.length} kinds of faults, such as crashes, partitions, damaged disks and
    wrong clocks, broke no guarantee in ${runs.toLocaleString('en')} runs. `;
  return h('p', {}, text, h('a', { href: 'matrix/matrix.json', text: 'All results as JSON' }));
}

/** Runs of protocols without one of their rules. */
function lessons() {
  const items = LESSONS.map(({ protocol, title, rule, script, steps }) => {
    const href = simAddress({ script, t: steps[0].t });
    return h('li', {}, h('a', { href, 'data-lesson': protocol, text: title }), h('span', { text: rule }));
  });
  return [
    h('h2', { text: 'Protocols without one of their rules' }),
    h('p', { text: 'Each of these runs violates a guarantee because the protocol lacks one rule.' }),
    h('ul', { class: 'lessons' }, ...items),
  ];
}

function command() {
  const code = h('code', { text: 'synod sim matrix' }),
    guide = installation && h('a', { href: installation, text: 'How to install Synod' });
  return h('p', { class: 'quiet-text' }, 'To run the matrix on your machine: ', code, '. ', guide);
}

/** The result of a cell: its class, its sign, its text. @param {Cell} cell */
function result({ served, unsafe_runs: unsafe, stalled_runs: stalled, runs }) {
  if (served === false) return ['open', '·', 'not supported'];
  if (unsafe) return ['bad', '✗', `${unsafe} of ${runs} unsafe`];
  if (stalled) return ['open', '–', `safe, ${stalled} of ${runs} stall`];
  return ['good', '✓', 'safe'];
}

/** @param {Cell} cell */
function details({ protocol, served, example, faults, runs }) {
  if (served === false) return 'The protocol does not support the feature that this fault is about.';
  if (example) return `${example.violation.promise}: ${withOwnEpochs(example.violation.detail, protocol)}`;
  return `${faults.toLocaleString('en')} faults in ${runs} runs, and no violation`;
}

/** @param {Matrix} matrix @param {Cell} cell @param {(why:string) => void} showError */
function button(matrix, cell, showError) {
  const [kind, sign, text] = result(cell);
  return h(
    'button',
    {
      type: 'button',
      class: `cell ${kind}${cell.as_expected ? '' : ' wrong'}`,
      title: details(cell),
      'data-cell': `${cell.protocol}/${cell.fault}`,
      onclick: () => open(matrix, cell).catch((error) => showError(error.message)),
    },
    h('span', { class: 'sign', 'aria-hidden': 'true', text: sign }),
    h('span', { text }),
  );
}

/**
 * Opens the run that failed, at its violation, or else the cell's first run.
 * @param {Matrix} matrix @param {Cell} cell
 */
async function open({ nodes, until }, { protocol, fault, example }) {
  const body = { protocol, fault, seed: example?.seed ?? 0, nodes, until },
    script = await request('/api/swarm', { body }),
    { header } = await Trace.run(script),
    t =
      header.verdict.violations[0]?.t ?? (await request('/api/history/contradiction', { body: header.hash }));
  // An address has whole milliseconds. The violation must not lie after its moment.
  location.hash = simAddress({ script, fault, t: t === null ? null : Math.ceil(t / MS) * MS });
  // On a phone the window scrolls, and would keep the position of the cell.
  scrollTo(0, 0);
}
