// @ts-check
/**
 * The adversary of FLP against Paxos. Messages that settle nothing are delivered in their turn, and the
 * reader decides about each one that would. The drawing names no messages, because only their timing matters.
 */

import { configurationAfter } from '../data/flp.js';
import { put, s } from '../shell/dom.js';
import { Player } from '../shell/player.js';
import { action } from './figure.js';
import { TRIANGLE, placing } from './network.js';
import { arrow, beside, between, canvas, disc, label, line, pill, towards } from './signs.js';
import { narrate, steps } from './story.js';

/**
 * @typedef {import('../data/flp.js').View} View
 * @typedef {import('./signs.js').Point} Point
 * @typedef {{step:string, from:string, to?:string}} Step a delivery, or without `to` a timeout
 * @typedef {{t:number, view:View}} State the configuration after `t` steps
 */

/** Names of the values 0 and 1. */
const COLOURS = ['red', 'blue'];
const RADIUS = 30;
/** Steps that play in a millisecond, at most. */
const SPEED = 1 / 450;
/** Maximum number of steps between two decisions of the reader. The run stops there. */
const STEPS_MAX = 100;
/** Share of its way at which a message waits for the reader. */
const HELD_AT = 0.5;

/** @type {import('./figure.js').Plan} */
export const ADVERSARY = { height: 216, create: (figure) => new Adversary(figure) };

class Adversary {
  /** @param {import('./figure.js').Figure} figure */
  constructor(figure) {
    this.figure = figure;
    /** @type {Step[]} */ this.schedule = [];
    /** The configuration before each step, and after the last one. @type {View[]} */ this.views = [];
    /**
     * Each message that waited for the reader, from the step at which it began to.
     * @type {(Step & {since:number})[]}
     */
    this.held = [];
    this.isBusy = false;

    this.player = new Player(() => figure.draw(), figure.says, SPEED);
    this.hold = action('Hold it back', () => this.#act(() => this.#holdBack()));
    this.deliver = action('Deliver it', () =>
      this.#act(() => (this.#isDecided() ? this.#restart() : this.#deliver())),
    );
    figure.controls.append(this.hold, this.deliver);
  }

  async open() {
    if (!this.isBusy && !this.views.length) await this.#act(() => this.#restart());
  }

  /** @param {() => Promise<void>} move */
  async #act(move) {
    if (this.isBusy) return;
    this.isBusy = true;
    await this.figure.attempt(this.views.length ? move : () => this.#restart());
    this.isBusy = false;
    put(this.hold, { 'aria-disabled': String(!this.#now?.turn?.before) });
    put(this.deliver, { text: this.#isDecided() ? 'Start again' : 'Deliver it' });
  }

  get #now() {
    return this.views[this.views.length - 1];
  }

  #isDecided() {
    return this.views.length > 0 && this.#now.decided !== null;
  }

  async #restart() {
    const first = await configurationAfter([]);
    this.player.load([]);
    this.schedule = [];
    this.views = [first];
    this.held = [];
    await this.#advance();
    this.#play(this.schedule.length, [this.#question()]);
  }

  /** Lemma 3 of the paper: other steps go first, so that the message that is due settles nothing. */
  async #holdBack() {
    const { turn } = this.#now;
    if (!turn?.before) return;
    const from = this.schedule.length;
    const late = from + turn.before.length;
    for (const step of [...turn.before, turn.due]) await this.#take(step);
    await this.#advance();

    this.#play(from, [
      ['You hold it back. The others cannot wait forever, so a new ballot overtakes it.', isOpen],
      [
        'Now it arrives, too late to count. So do other messages, and still nothing is settled.',
        (state) => state.t >= late && isOpen(state),
      ],
      this.#question(),
    ]);
  }

  async #deliver() {
    const from = this.schedule.length;
    await this.#take(this.held[this.held.length - 1].step);
    // The oldest message is the first possible step, and timeouts are last.
    while (!this.#isDecided() && this.schedule.length < from + STEPS_MAX)
      await this.#take(this.#now.enabled[0].step);

    this.#play(from, [
      [
        'You let it through, and deliver the other messages before any timeout runs out.',
        ({ view }) => view.decided === null,
      ],
      [
        `The nodes decide on ${COLOURS[Number(this.#now.decided)]}. A short calm was all that they needed.`,
        ({ view }) => view.decided !== null,
      ],
    ]);
  }

  /** Takes the steps that are due, until one of them would end the indecision. */
  async #advance() {
    const limit = this.schedule.length + STEPS_MAX;
    while (this.#now.turn?.before?.length === 0 && this.schedule.length < limit)
      await this.#take(this.#now.turn.due);
    this.held.push({ ...stepOf(this.#now, String(this.#now.turn?.due)), since: this.schedule.length });
  }

  /** @param {string} step */
  async #take(step) {
    const taken = stepOf(this.#now, step);
    const view = await configurationAfter([...this.schedule, taken].map((one) => one.step));
    this.schedule.push(taken);
    this.views.push(view);
  }

  /** @returns {import('./story.js').Captions<State>[0]} */
  #question() {
    const { turn, enabled } = this.#now;
    const { mark, found } = enabled.find((one) => one.step === turn?.due) ?? {};
    const isCertain = mark === 'zero' || mark === 'one';
    const effect = isCertain
      ? `would settle the matter for ${COLOURS[Number(found?.[0])]}`
      : 'might settle the matter';
    return [
      `The marked message ${effect}. What do you do with it?`,
      (state) => state.t === this.schedule.length && isOpen(state),
    ];
  }

  /** @param {number} from @param {import('./story.js').Captions<State>} written */
  #play(from, written) {
    const stateAt = (/** @type {number} */ t) => ({ t, view: this.views[t] });
    const { captions } = narrate(steps(from, this.schedule.length), stateAt, written);
    this.player.load(captions);
    this.player.play(0);
  }

  /** @param {import('./figure.js').Size} size */
  draw(size) {
    const { t } = this.player;
    const done = Math.floor(t);
    const view = this.views[done];
    if (!size.width || !view) return undefined;

    const at = placing(TRIANGLE, size.width);
    const along = (/** @type {Step} */ { from, to = from }, /** @type {number} */ share) =>
      between(towards(at(from), at(to), RADIUS + 8), towards(at(to), at(from), RADIUS + 8), share);

    const step = this.schedule[done];
    const held = this.held.findLast((one) => one.since <= t);
    const isWaiting = held && !this.schedule.slice(held.since, done).some((one) => one.step === held.step);
    const isReleased = step?.step === held?.step;
    const heldShare = HELD_AT + (isReleased ? (1 - HELD_AT) * (t % 1) : 0);
    const moving = () => {
      if (!step || isReleased || t === done) return null;
      if (!step.to) return pill(beside(at(step.from), 0, -RADIUS), 'times out', 'candidate');
      return envelope(along(step, t % 1), 'muted');
    };

    const ids = view.members.map((member) => member.id);
    return canvas(
      size,
      s('g', {}, ...ids.map((id, i) => line(at(id), at(ids[(i + 1) % ids.length]), 'muted', 'faint'))),
      s('g', {}, ...view.members.map((member) => node(member, at(member.id)))),
      s('g', {}, moving()),
      s('g', {}, ...(isWaiting ? marked(along(held, heldShare), along(held, 1)) : [])),
      outlook(view),
      label({ x: size.width, y: 10 }, 'Messages', 'small end', 'muted'),
      label(
        { x: size.width, y: 32 },
        `${this.schedule.slice(0, done).filter((one) => one.to).length} delivered`,
        'end',
      ),
    );
  }
}

/** True if both decisions are still possible. @param {State} state */
function isOpen({ view }) {
  return view.mark === 'bivalent';
}

/** @param {View} view @param {string} step @returns {Step} */
function stepOf({ enabled }, step) {
  const [from, sign, to] = String(enabled.find((one) => one.step === step)?.what).split(' ');
  return { step, from, to: sign === '→' ? to : undefined };
}

/** @param {import('../data/flp.js').Member} member @param {Point} at */
function node({ id, state }, at) {
  const { promised, accepted } = Object.fromEntries(state);
  const vote = COLOURS[Number.parseInt(accepted, 10)];
  return s(
    'g',
    {},
    disc(at, { id, r: RADIUS, tone: vote, inside: vote ?? '–' }),
    label(beside(at, 0, RADIUS + 12), `ballot ${Number.parseInt(promised, 10)}`, 'small', 'muted'),
  );
}

/** Draws the message that the reader decides about. @param {Point} at @param {Point} destination */
function marked(at, destination) {
  return [arrow(at, destination, 'candidate'), envelope(at, 'candidate')];
}

/** @param {Point} at @param {string} tone */
function envelope({ x, y }, tone) {
  const scale = tone === 'muted' ? 1 : 1.6;
  return s(
    'g',
    { class: 'envelope', 'data-tone': tone, transform: `translate(${x} ${y}) scale(${scale})` },
    s('path', { d: 'M-11 -8h22v16h-22zM-11 -8l11 9l11 -9' }),
  );
}

/** Draws the decisions that some schedule can still reach. @param {View} view */
function outlook({ decided, found, mark }) {
  const colours = COLOURS.map((colour, value) => {
    const isPossible = found.includes(value) || mark === 'unknown';
    return (
      isPossible &&
      pill({ x: 20 + 48 * value, y: 32 }, colour, colour, found.includes(value) ? 'solid' : 'dashed')
    );
  });
  return s(
    'g',
    {},
    label({ x: 0, y: 10 }, decided === null ? 'Still possible' : 'Decided', 'small start', 'muted'),
    ...colours,
  );
}
