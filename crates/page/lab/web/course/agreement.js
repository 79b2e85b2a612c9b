// @ts-check
/** The definition of consensus: four outcomes for three nodes, each tested against the three properties. */

import { h, update } from '../shell/dom.js';

/**
 * `valid` and `other` are proposals. A protocol must not decide `invalid`.
 * @typedef {{name:string, proposed:string[], valid:string, other:string, invalid:string, rule:string}}
 *   Subject
 */

/** @type {Subject[]} */
const SUBJECTS = [
  {
    name: 'a value',
    proposed: ['x = 1', 'x = 2', 'x = 2'],
    valid: 'x = 1',
    other: 'x = 2',
    invalid: 'x = 7',
    rule: 'nobody proposed this',
  },
  {
    name: 'a leader',
    proposed: ['n1', 'n2', 'n2'],
    valid: 'n1',
    other: 'n2',
    invalid: 'n3',
    rule: 'nobody proposed n3',
  },
  {
    name: 'a commit',
    proposed: ['abort', 'commit', 'commit'],
    valid: 'abort',
    other: 'commit',
    invalid: 'commit',
    rule: 'commit needs all',
  },
];
const CRASHED = 'crashed';
const WAITS = 'never';
export const OUTCOMES = ['A', 'B', 'C', 'D'];

export class Agreement {
  /** @param {HTMLElement} box @param {import('./run.js').Callbacks} callbacks */
  constructor(box, callbacks) {
    this.callbacks = callbacks;
    this.subject = SUBJECTS[0];
    this.isJudged = false;
    this.box = h('div', { class: 'agreement' });
    box.replaceChildren(this.box);
  }

  open() {
    const { subject, isJudged } = this;
    const buttons = SUBJECTS.map((one) => {
      const onclick = () => {
        this.subject = one;
        this.open();
      };
      return h(
        'button',
        { type: 'button', class: 'verb', 'aria-pressed': `${one === subject}`, onclick },
        one.name,
      );
    });
    update(
      this.box,
      h('p', { class: 'agreement-subjects' }, 'Agree on', ...buttons),
      ...outcomes(subject).map((decided, i) => card(OUTCOMES[i], subject, decided, isJudged)),
    );
  }

  allow() {
    this.isJudged = true;
    this.open();
    const good = outcomes(this.subject).findIndex((decided) => !broken(this.subject, decided));
    this.callbacks.done(OUTCOMES[good], 0);
  }

  stop() {}
}

/** @param {Subject} subject */
function outcomes({ valid, other, invalid }) {
  return [
    [valid, other, other],
    [invalid, invalid, invalid],
    [valid, valid, CRASHED],
    [valid, WAITS, valid],
  ];
}

/** Returns the first property that an outcome breaks. @param {Subject} subject @param {string[]} decided */
function broken({ invalid, rule }, decided) {
  const values = new Set(decided.filter((value) => value !== CRASHED && value !== WAITS));
  if (values.size > 1) return ['No agreement', 'two decisions'];
  if (values.has(invalid)) return ['No validity', rule];
  return decided.includes(WAITS) ? ['No termination', 'a node waits forever'] : null;
}

/** @param {string} name @param {Subject} subject @param {string[]} decided @param {boolean} isJudged */
function card(name, subject, decided, isJudged) {
  const fault = broken(subject, decided),
    [verdict, reason] = fault ?? ['Consensus', 'despite a crash'],
    looks = { [subject.invalid]: 'third', [subject.valid]: 'first', [subject.other]: 'second' },
    value = (/** @type {string} */ text) =>
      h('td', {}, h('span', { 'data-value': looks[text] ?? text, text }));
  const rows = decided.map((text, i) =>
    h('tr', {}, value(subject.proposed[i]), h('th', { scope: 'row' }, h('b', {}, `n${i + 1}`)), value(text)),
  );
  const head = ['proposes', 'node', 'decides'].map((text) => h('th', { scope: 'col', text }));
  return h(
    'div',
    { class: `agreement-card ${isJudged ? (fault ? 'bad' : 'good') : ''}` },
    h(
      'p',
      {},
      h('b', {}, name, isJudged && ` ${fault ? '✗' : '✓'} ${verdict}`),
      isJudged && h('span', {}, reason),
    ),
    h('table', {}, h('thead', {}, h('tr', {}, ...head)), h('tbody', {}, ...rows)),
  );
}
