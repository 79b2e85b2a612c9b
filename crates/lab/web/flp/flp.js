// @ts-check
/**
 * FLP: the user schedules the messages of Paxos, and tries to prevent a decision. The address contains the
 * schedule.
 */

import { request } from '../data/request.js';
import { partsOf, unpack } from '../data/script.js';
import { h, s, update } from '../shell/dom.js';
import { pushAddress, undo } from '../shell/past.js';

/** @typedef {'bivalent'|'zero'|'one'|'unknown'} Valence */
/** @typedef {{step:string, what:string, mark:Valence, to:string|null}} Choice */
/** @typedef {{id:string, wants:number|null, state:[string,string][]}} Member */
/** @typedef {{member:string, due:string, before:string[]|null}} Turn */
/**
 * @typedef {{decided:number|null, mark:Valence, witness:[number, number]|null, members:Member[],
 * enabled:Choice[], turn:Turn|null, ballots:number}} View
 */

const WORDS = { bivalent: 'open', zero: 'only 0', one: 'only 1', unknown: 'not known' };
const MEANING = {
  bivalent: 'Both results are still possible.',
  zero: 'After this, only 0 can be decided.',
  one: 'After this, only 1 can be decided.',
  unknown: 'Only one result was found, but not every schedule could be tried.',
};
/** Number of turns that the adversary takes with one click. */
const TURNS = 30;

const ABOUT =
  'Three processes run Paxos to agree on 0 or 1: n1 proposes 0, n2 proposes 1, and n3 has no proposal. ' +
  'You choose which message arrives next. No message is lost, and no process crashes. But without ' +
  'clocks, nobody can tell a slow process from a crashed one. Fischer, Lynch and Paterson proved in 1985 ' +
  'that you can always prevent a decision.';

/** True if only one result is possible, and that is proved. @param {Valence} mark */
export function isFixed(mark) {
  return mark === 'zero' || mark === 'one';
}

/** @param {string} fragment such as `#flp&d0,w1` */
export function scheduleOf(fragment) {
  const text = unpack([...partsOf(fragment).told.keys()].join(',')) ?? '';
  return text.split(',').filter((step) => /^[dw]\d+$/.test(step));
}

/**
 * Plays the adversary of the proof: before each message that is due, it takes steps that keep both results
 * open. Returns the longer schedule. It ends early if there is no answer.
 * @param {string[]} steps @param {number} turns @param {(steps:string[]) => Promise<View|null>} ask
 */
export async function withAdversary(steps, turns, ask) {
  let played = steps;
  for (let turn = 0; turn < turns; turn += 1) {
    const next = (await ask(played))?.turn;
    if (!next) break;
    played = [...played, ...(next.before ?? []), next.due];
  }
  return played;
}

export class Flp {
  /** @param {HTMLElement} box @param {(why:string) => void} complain */
  constructor(box, complain) {
    this.box = box;
    this.complain = complain;
    /** @type {string[]} */ this.steps = [];
    this.asked = 0;
  }

  /** @param {string[]} steps */
  async show(steps) {
    const asked = ++this.asked,
      view = await this.ask(steps);
    if (!view || asked !== this.asked) return;
    this.steps = steps;
    this.draw(view);
  }

  /** @param {string[]} steps @returns {Promise<View|null>} */
  async ask(steps) {
    try {
      return await request('/api/flp', { body: { steps } });
    } catch (error) {
      this.complain(/** @type {Error} */ (error).message);
      return null;
    }
  }

  /** Shows another schedule, as a change that can be undone. @param {string[]} steps */
  go(steps) {
    pushAddress(steps.length ? `#flp&${steps.join(',')}` : '#flp');
    return this.show(steps);
  }

  /** @param {string[]} more */
  take(more) {
    return this.go([...this.steps, ...more]);
  }

  async adversary() {
    const asked = ++this.asked,
      ask = async (/** @type {string[]} */ steps) => (asked === this.asked ? this.ask(steps) : null),
      steps = await withAdversary(this.steps, TURNS, ask);
    if (asked === this.asked) await this.go(steps);
  }

  /** @param {View} view */
  draw(view) {
    const mark = view.decided === null ? view.mark : 'decided',
      fixed = view.enabled.filter((choice) => isFixed(choice.mark)).length;
    update(
      this.box,
      h(
        'header',
        { class: 'page-head' },
        h('p', { class: 'eyebrow', text: 'The FLP impossibility' }),
        h('h1', { text: 'Prevent Paxos from deciding' }),
        h('p', { text: ABOUT }),
      ),
      h(
        'section',
        { class: 'flp' },
        h(
          'p',
          { class: 'flp-now', role: 'status', 'data-mark': mark },
          sign(view.mark),
          h('span', { text: standing(view, this.steps.length) }),
        ),
        h('div', { class: 'flp-members' }, ...view.members.map(member)),
        h('div', { class: 'verb-list' }, ...this.verbs(view.turn)),
        view.turn && h('p', { class: 'quiet-text', text: advice(view) }),
        h('h2', { text: view.enabled.length ? 'Choose the next step' : 'No steps are left' }),
        fixed > 0 &&
          view.mark === 'bivalent' &&
          h('p', {
            class: 'quiet-text',
            key: 'danger',
            text: 'Avoid the steps that are marked “only 0” or “only 1”. You would lose.',
          }),
        h('ol', { class: 'flp-choices' }, ...view.enabled.map((one) => this.choice(one, view.turn))),
        h(
          'p',
          { class: 'quiet-text', key: 'terminal' },
          'With random coins (Ben-Or) or bounded delays, the processes decide with probability 1. To see ' +
            'that in a terminal: ',
          h('code', { text: 'synod flp' }),
        ),
      ),
    );
    this.box.dataset.steps = String(this.steps.length);
    this.box.dataset.mark = mark;
  }

  /** @param {Turn|null} turn */
  verbs(turn) {
    const verb = (/** @type {string} */ id, /** @type {string} */ text, /** @type {() => void} */ onclick) =>
      h('button', { type: 'button', class: 'verb', key: id, 'data-verb': id, text, onclick });
    const buttons = [];
    if (turn) {
      buttons.push(verb('fair', `Deliver the next message to ${turn.member}`, () => this.take([turn.due])));
      buttons.push(verb('adversary', `Let the computer play ${TURNS} turns`, () => this.adversary()));
    }
    if (this.steps.length) {
      buttons.push(verb('back', 'Undo', undo));
      buttons.push(verb('restart', 'Start again', () => this.go([])));
    }
    return buttons;
  }

  /** @param {Choice} choice @param {Turn|null} turn */
  choice({ step, what, mark }, turn) {
    const data = { 'data-step': step, 'data-mark': mark, title: MEANING[mark] };
    const button = h(
      'button',
      { type: 'button', class: 'flp-choice', ...data, onclick: () => this.take([step]) },
      sign(mark),
      h('span', { class: 'flp-mark', text: WORDS[mark] }),
      h('span', { text: what }),
      turn?.due === step && h('em', { text: 'next in turn' }),
    );
    return h('li', { key: step }, button);
  }
}

/** Describes the state of the game. @param {View} view @param {number} steps */
function standing({ decided, mark, witness }, steps) {
  const after = `after ${steps} ${steps === 1 ? 'step' : 'steps'}`;
  if (decided !== null) return `Decided: ${decided}, ${after}. Undo some steps and delay one message longer.`;
  if (mark === 'unknown') return `${MEANING.unknown}`;
  if (mark !== 'bivalent')
    return `You lost: the result is now fixed. Only ${mark === 'zero' ? 0 : 1} can be decided.`;
  const proof = witness
    ? ` ${witness[0]} more steps could decide 0, and ${witness[1]} other steps could decide 1.`
    : '';
  return `Undecided ${after}.${proof}`;
}

/** Explains the effect of the message that is next in turn. @param {View} view */
function advice({ turn, enabled }) {
  if (!turn) return '';
  const choice = (/** @type {string} */ step) => enabled.find((one) => one.step === step),
    { what = '', mark = 'unknown' } = choice(turn.due) ?? {},
    due = `Next in turn: ${what}.`;
  if (mark === 'bivalent') return `${due} It keeps the result open.`;
  if (!turn.before?.length) return `${due} No way was found to keep the result open after it.`;
  const first = turn.before.map((step) => choice(step)?.what ?? 'the step that follows'),
    effect = isFixed(mark) ? 'would' : 'might';
  return `${due} Now it ${effect} fix the result. To avoid that, choose first: ${first.join('; then ')}.`;
}

/** @param {Member} member */
function member({ id, wants, state }) {
  const fields = state.flatMap(([name, value]) => [
    h('dt', { text: name }),
    h('dd', { text: value.trim() || 'none' }),
  ]);
  return h(
    'article',
    { key: id, 'data-member': id },
    h('h3', { text: id }),
    h('p', { text: wants === null ? 'has no proposal' : `proposes ${wants}` }),
    h('dl', {}, ...fields),
  );
}

/** A circle: half full if both results are possible, empty for 0, full for 1. @param {Valence} mark */
function sign(mark) {
  const fill = {
      bivalent: 'M8 2a6 6 0 0 0 0 12Z',
      zero: '',
      one: 'M8 2a6 6 0 1 0 0 12a6 6 0 1 0 0-12Z',
      unknown: '',
    }[mark],
    dash = mark === 'unknown' ? '3 3' : null;
  return s(
    'svg',
    { viewBox: '0 0 16 16', class: 'flp-sign', 'aria-hidden': 'true' },
    s('circle', { cx: 8, cy: 8, r: 6, 'stroke-dasharray': dash }),
    fill && s('path', { d: fill }),
  );
}
