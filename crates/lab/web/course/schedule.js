// @ts-check
/**
 * The reader as the network: three processes run Paxos, and the reader drags each message to its receiver.
 */

import { request } from '../data/request.js';
import { isFixed, withAdversary } from '../flp/flp.js';
import { h, keep, put, s } from '../shell/dom.js';

/** @typedef {import('../flp/flp.js').View} View @typedef {import('../flp/flp.js').Choice} Choice */
/** @typedef {import('./run.js').Does} Does */

/** Centres of the nodes, in percent of the picture. */
const PLACES = /** @type {Record<string, [number, number]>} */ ({ n1: [17, 22], n2: [83, 22], n3: [50, 82] });
/** Distances between messages on the horizontal link, in percent of the picture. */
const ROW = 10,
  COLUMN = 11;
/** Part of the other links that has room for messages. */
const FIRST = 0.18,
  LAST = 0.86;
/** Maximum distance from its receiver at which a message can be dropped, in pixels. */
const DROP_PX = 74;
/** A shorter movement is a click. */
const CLICK_PX = 6;
/** Moves that the adversary plays at a press. */
const MOVES = 12;

export class Schedule {
  /**
   * @param {HTMLElement} box
   * @param {{goal:number}} plan moves to reach without a decision
   * @param {Does} does
   */
  constructor(box, { goal }, does) {
    this.goal = goal;
    this.does = does;
    /** @type {string[]} */ this.steps = [];
    this.asked = 0;
    this.allowed = false;
    this.score = h('p', { class: 'score', role: 'status' });
    this.nodes = Object.fromEntries(Object.keys(PLACES).map((id) => [id, node(id)]));
    this.letters = h('div', { class: 'letters' });
    this.field = h(
      'div',
      { class: 'field-of-play' },
      links(),
      ...Object.values(this.nodes).map((one) => one.box),
      this.letters,
    );
    const verb = (
      /** @type {string} */ name,
      /** @type {string} */ text,
      /** @type {() => void} */ onclick,
    ) => h('button', { type: 'button', class: 'verb', 'data-verb': name, onclick }, text);
    this.back = verb('back', 'Take back', () => this.#show(this.steps.slice(0, -1)));
    this.anew = verb('anew', 'Start again', () => this.#show([]));
    this.play = verb('adversary', `Let the adversary play ${MOVES} moves`, () => this.#adversary());
    const verbs = h('div', { class: 'verb-list' }, this.play, this.back, this.anew);
    box.replaceChildren(h('div', { class: 'schedule' }, this.score, this.field, verbs));
  }

  async open() {
    await this.#show([]);
  }

  allow() {
    this.allowed = true;
    if (this.view) this.#draw(this.view);
  }

  stop() {
    this.asked += 1;
  }

  /** Delivered messages. Timeouts are free, or a process that only retries would win. */
  get moves() {
    return this.steps.filter((step) => step.startsWith('d')).length;
  }

  /** @param {string[]} steps @returns {Promise<View|null>} */
  async #ask(steps) {
    try {
      return await request('/api/flp', { body: { steps } });
    } catch (error) {
      this.does.complain(/** @type {Error} */ (error).message);
      return null;
    }
  }

  /** @param {string[]} steps */
  async #show(steps) {
    const asked = ++this.asked,
      view = await this.#ask(steps);
    if (!view || asked !== this.asked) return;
    this.steps = steps;
    this.#draw(view);
    if (this.allowed && this.moves >= this.goal && view.mark === 'bivalent') this.does.finish(this.moves);
  }

  async #adversary() {
    const asked = ++this.asked,
      ask = async (/** @type {string[]} */ steps) => (asked === this.asked ? this.#ask(steps) : null),
      steps = await withAdversary(this.steps, MOVES, ask);
    if (asked === this.asked) await this.#show(steps);
  }

  /** @param {View} view */
  #draw(view) {
    this.view = view;
    const { moves } = this;
    put(this.score, { text: standing(view, moves), 'data-moves': moves, 'data-mark': view.mark });
    for (const member of view.members) {
      const accepted = member.state.find(([name]) => name === 'accepted')?.[1] ?? 'nothing';
      put(this.nodes[member.id].wants, { text: member.wants === null ? 'helps' : `wants ${member.wants}` });
      const value = accepted.split(' ')[0];
      put(this.nodes[member.id].accepted, { text: accepted === 'nothing' ? '' : `accepted ${value}` });
      const wake = view.enabled.find((choice) => choice.step === `w${member.id.slice(1)}`);
      this.#wake(this.nodes[member.id].wake, wake);
    }
    this.back.disabled = this.anew.disabled = this.steps.length === 0;
    this.play.disabled = !this.allowed || view.mark !== 'bivalent';
    this.#letters(view.enabled.filter((choice) => choice.to !== null));
  }

  /** @param {any} button @param {Choice|undefined} choice */
  #wake(button, choice) {
    put(button, { hidden: !choice || !this.allowed });
    button.onclick = () => choice && this.#show([...this.steps, choice.step]);
  }

  /** @param {Choice[]} choices */
  #letters(choices) {
    /** Number of messages on each link, in both directions. @type {Map<string, number>} */
    const between = new Map();
    const placed = choices.map((choice) => {
      const letter = letterOf(choice),
        link = [letter.from, choice.to].sort().join(),
        place = between.get(link) ?? 0;
      between.set(link, place + 1);
      return { choice, letter, link, place };
    });
    const says = (/** @type {typeof placed[0]} */ one) =>
      [
        one.choice.step,
        one.choice.mark,
        one.place,
        between.get(one.link),
        this.allowed,
        this.steps.length,
      ].join();
    keep(this.letters, placed, says, (one) => this.#letter(one, between.get(one.link) ?? 1));
  }

  /** @param {{choice:Choice, letter:{from:string, text:string}, place:number}} one @param {number} many */
  #letter({ choice, letter, place }, many) {
    const to = String(choice.to),
      [x, y] = placeOf(letter.from, to, place, many);
    const deliver = () => this.#show([...this.steps, choice.step]);
    const button = h(
      'button',
      {
        type: 'button',
        class: 'letter',
        'data-step': choice.step,
        'data-mark': choice.mark,
        disabled: !this.allowed,
        'aria-label': `Deliver ${described(choice)}`,
        title: described(choice),
      },
      arrow(letter.from, to, letter.text),
    );
    button.style.left = `${x}%`;
    button.style.top = `${y}%`;
    this.#drag(button, to, deliver);
    return button;
  }

  /** @param {HTMLButtonElement} button @param {string} to @param {() => void} deliver */
  #drag(button, to, deliver) {
    let dropped = false;
    button.addEventListener('click', () => {
      if (!dropped) deliver();
      dropped = false;
    });
    button.addEventListener('pointerdown', (e) => {
      if (e.button !== 0 || button.disabled) return;
      button.setPointerCapture(e.pointerId);
      const move = (/** @type {PointerEvent} */ at) => {
        button.style.translate = `${at.clientX - e.clientX}px ${at.clientY - e.clientY}px`;
      };
      const up = (/** @type {PointerEvent} */ at) => {
        button.removeEventListener('pointermove', move);
        button.style.translate = '';
        dropped = Math.hypot(at.clientX - e.clientX, at.clientY - e.clientY) > CLICK_PX;
        const goal = this.nodes[to].box.getBoundingClientRect();
        const away = Math.hypot(
          at.clientX - goal.left - goal.width / 2,
          at.clientY - goal.top - goal.height / 2,
        );
        if (dropped && away < DROP_PX) deliver();
        else if (dropped) this.does.say(`This message is for ${to}.`);
      };
      button.addEventListener('pointermove', move);
      button.addEventListener('pointerup', up, { once: true });
    });
  }

  lab() {
    return `#flp&${this.steps.join(',')}`;
  }
}

/** Describes the state of the game. @param {View} view @param {number} moves */
function standing({ decided, mark }, moves) {
  const count = moves === 1 ? '1 move' : `${moves} moves`;
  if (decided !== null) return `After ${count} they have decided: ${decided}.`;
  if (isFixed(mark))
    return `After ${count} the result is fixed: only ${mark === 'one' ? 1 : 0} is possible now.`;
  const doubt = mark === 'unknown' ? ' It is not known if both results are possible.' : '';
  return `Undecided for ${count}.${doubt}`;
}

/** Describes a message and its effect. @param {Choice} choice */
function described({ what, mark }) {
  if (mark === 'bivalent') return what;
  return `${what}: this ${isFixed(mark) ? 'fixes' : 'might fix'} the result`;
}

/** @param {string} id */
function node(id) {
  const wants = h('span', { class: 'wants' }),
    accepted = h('span', { class: 'accepted' });
  const wake = h('button', { type: 'button', class: 'wake', 'aria-label': `${id} times out and retries` });
  wake.textContent = 'time out';
  const box = h('div', { class: 'player', 'data-player': id }, h('b', { text: id }), wants, accepted, wake);
  box.style.left = `${PLACES[id][0]}%`;
  box.style.top = `${PLACES[id][1]}%`;
  return { box, wants, accepted, wake };
}

function links() {
  const ids = Object.keys(PLACES);
  const lines = ids.flatMap((a, i) =>
    ids.slice(i + 1).map((b) => {
      const [[x1, y1], [x2, y2]] = [PLACES[a], PLACES[b]];
      return s('line', { x1, y1, x2, y2, 'vector-effect': 'non-scaling-stroke' });
    }),
  );
  return s('svg', { viewBox: '0 0 100 100', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, ...lines);
}

/**
 * Place of a message on its link. On the horizontal link, messages are below each other in two columns.
 * @param {string} a @param {string} b
 * @param {number} place @param {number} many number of messages on this link
 * @returns {[number, number]} in percent of the picture
 */
function placeOf(a, b, place, many) {
  const [[x1, y1], [x2, y2]] = [a, b].sort().map((id) => PLACES[id]);
  if (y1 === y2) {
    const column = many < 3 ? 0 : place % 2 ? COLUMN : -COLUMN,
      row = many < 3 ? place : Math.floor(place / 2);
    return [(x1 + x2) / 2 + column, y1 - ROW / 2 + row * ROW];
  }
  const part = FIRST + ((LAST - FIRST) * (place + 1)) / (many + 1);
  return [x1 + (x2 - x1) * part, y1 + (y2 - y1) * part];
}

/** The name of a message with the direction in which it goes. @param {string} from @param {string} to
 * @param {string} text */
function arrow(from, to, text) {
  const [[x1, y1], [x2, y2]] = [PLACES[from], PLACES[to]];
  if (y1 === y2) return x2 > x1 ? `${text} →` : `← ${text}`;
  return `${y2 > y1 ? '↓' : '↑'} ${text}`;
}

/** Sender and name of a message, from its description. @param {Choice} choice */
function letterOf({ what }) {
  const found = /^(\S+) → \S+\s+(\w+)/.exec(what);
  return { from: found?.[1] ?? 'n1', text: found?.[2] ?? what };
}
