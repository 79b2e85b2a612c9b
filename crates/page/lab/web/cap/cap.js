// @ts-check
/** CAP: one partition at each consistency level, with one cursor. The address contains the settings. */

import { CapLane, legend } from './lane.js';
import { request } from '../data/request.js';
import { partsOf } from '../data/script.js';
import { list } from '../data/words.js';
import { calm, h, onWidth, put, s, update } from '../shell/dom.js';
import { pushAddress } from '../shell/past.js';
import { capMeasures, capSays, share, sumOf, time } from './sums.js';

/** @typedef {import('./sums.js').Recording} Recording */
/** @typedef {import('./sums.js').Measure} Measure */
/** @typedef {import('./sums.js').Bar} Bar */
/**
 * @typedef {{recordings:Recording[], alone:string, others:string[], sync_ms:number, command:string}} Answer
 */

/** Playing time of the recording, in milliseconds. */
const PLAY_MS = 8000;
/** The recording plays from shortly before the partition, in milliseconds. */
const PRELUDE_MS = 1500;

/**
 * Settings: name in the address, label, unit, values, default.
 * @type {[string, string, string, string[], string][]}
 */
const SETTINGS = [
  ['m', 'Members', '', ['3', '5', '7'], '3'],
  ['cut', 'Length of the partition', ' s', ['1', '2', '5', '10'], '5'],
  ['d', 'Message latency', ' ms', ['1', '2', '5', '10', '20'], '10'],
];
const SEED_MAX = 999_999;

/** Possible answers to the question: the text, and the levels. @type {[string, string[]][]} */
const GUESSES = [
  ['none', []],
  ['eventual only', ['eventual']],
  ['causal and eventual', ['causal', 'eventual']],
  ['all but linearizable', ['sequential', 'causal', 'eventual']],
];

export class Cap {
  /**
   * @param {HTMLElement} box
   * @param {{showError:(why:string) => void, announce:(text:string) => void}} callbacks
   */
  constructor(box, callbacks) {
    this.box = box;
    this.callbacks = callbacks;
    this.asked = 0;
    this.playing = 0;
    this.t = 0;
    /** @type {Answer|null} */ this.answer = null;
    /** @type {Record<string, string>} */ this.knobs = {};
    /** @type {string|null} */ this.guess = null;
    /** @type {CapLane[]} */ this.lanes = [];
    this.about = h('p');
    this.question = h('div', { class: 'cap-question' });
    this.clock = h('span', { class: 'now cap-clock' });
    const seek = () => this.stopAt(Number(this.slider.value));
    this.slider = h('input', { type: 'range', 'aria-label': 'Time, for all levels', oninput: seek });
    this.list = h('div', { class: 'cap-lanes' });
    this.chart = h('div', { class: 'cap-measures' });
    this.summary = h('p');
    this.settings = h('form', {
      class: 'bar-form',
      onsubmit: (/** @type {Event} */ e) => e.preventDefault(),
    });
    this.note = h('p', { class: 'quiet-text cap-note' });
    onWidth(box, () => this.draw());
  }

  /** The parts of the page that never change. */
  skeleton() {
    const play = { class: 'verb', 'data-verb': 'play', text: 'Play', onclick: () => this.play() };
    return [
      h(
        'header',
        { class: 'page-head' },
        h('p', { class: 'eyebrow', text: 'CAP' }),
        h('h1', { text: 'One partition at four consistency levels' }),
        this.about,
      ),
      this.question,
      h('div', { class: 'controls' }, h('button', { type: 'button', ...play }), this.slider, this.clock),
      legend(),
      this.list,
      h('section', { class: 'tables' }, h('h2', { text: 'Comparison' }), this.summary, this.chart),
      h('section', { class: 'tables' }, h('h2', { text: 'Settings' }), this.settings),
      this.note,
    ];
  }

  /** @param {string} fragment such as `#cap&m=5&cut=10&d=20&seed=7` */
  async open(fragment) {
    const { told } = partsOf(fragment),
      seed = told.get('seed') ?? '';
    for (const [id, , , values, usual] of SETTINGS)
      this.knobs[id] = values.find((value) => value === told.get(id)) ?? usual;
    this.knobs.seed = /^\d{1,6}$/.test(seed) ? seed : '1';
    this.guess = null;
    if ((await this.load()) && !told.size) this.play();
  }

  async load() {
    const asked = ++this.asked,
      { m, cut, d, seed } = this.knobs;
    const body = { members: Number(m), cut_ms: 1000 * Number(cut), delay_ms: Number(d), seed: Number(seed) };
    cancelAnimationFrame(this.playing);
    this.box.setAttribute('aria-busy', 'true');
    try {
      const answer = await request('/api/cap', { body });
      if (asked !== this.asked) return false;
      this.answer = answer;
      this.t = this.end;
      this.draw();
      return true;
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
      return false;
    } finally {
      if (asked === this.asked) this.box.removeAttribute('aria-busy');
    }
  }

  /** End of the load and of the partition, in milliseconds. */
  get end() {
    return this.answer?.recordings[0].end_ms ?? 0;
  }
  /** Start of the partition. */
  get split() {
    return this.answer?.recordings[0].split_ms ?? 0;
  }

  /** Measures again with other settings. @param {Record<string, string>} knobs */
  change(knobs) {
    this.knobs = { ...this.knobs, ...knobs };
    const parts = Object.entries(this.knobs).map(([id, value]) => `${id}=${value}`);
    pushAddress(`#cap&${parts.join('&')}`);
    this.load();
  }

  play() {
    cancelAnimationFrame(this.playing);
    if (calm()) {
      this.seek(this.end);
      return;
    }
    const start = performance.now(),
      from = Math.max(0, this.split - PRELUDE_MS);
    const frame = (/** @type {number} */ now) => {
      const part = Math.min(1, Math.max(0, now - start) / PLAY_MS);
      this.seek(from + part * (this.end - from));
      if (part < 1 && !this.box.hidden) this.playing = requestAnimationFrame(frame);
      else if (part === 1 && this.answer) this.callbacks.announce(capSays(this.answer.recordings));
    };
    this.playing = requestAnimationFrame(frame);
  }

  /** Stops playing and moves the cursor. @param {number} t */
  stopAt(t) {
    cancelAnimationFrame(this.playing);
    this.seek(t);
  }

  /** Moves the cursor. @param {number} t milliseconds since the load began */
  seek(t) {
    this.t = Math.max(0, Math.min(this.end, t));
    for (const lane of this.lanes) lane.moveTo(this.t);
    this.slider.value = String(this.t);
    const after = this.t - this.split,
      text = after < 0 ? `${time(-after)} before` : `${time(after)} cut off`;
    put(this.clock, { text });
    put(this.slider, { 'aria-valuetext': after < 0 ? `${text} the partition` : text });
    this.box.dataset.t = String(Math.round(this.t));
    this.drawQuestion();
  }

  draw() {
    const { answer } = this;
    if (!answer) return;
    if (!this.box.firstChild) this.box.append(...this.skeleton());
    const { recordings, alone, others, sync_ms: sync, command } = answer,
      names = { alone, others },
      width = this.list.clientWidth,
      stopAt = (/** @type {number} */ t) => this.stopAt(t);
    put(this.about, {
      text:
        `${others.length + 1} members store the same data, and two clients at each of them read and write ` +
        `all the time. Then ${alone} is cut off from ${list(others)}. Each level below gets the same ` +
        'partition and the same load.',
    });
    this.lanes = recordings.map((recording) => new CapLane(recording, recordings, names, width, stopAt));
    update(this.list, ...this.lanes.map((lane) => lane.box));
    put(this.slider, { min: 0, max: this.end, step: recordings[0].slice_ms });
    put(this.summary, { text: capSays(recordings) });
    update(this.chart, ...capMeasures(recordings, names).map((measure) => chart(measure, recordings)));
    update(this.settings, ...this.fields());
    const note =
      'A request counts as refused if it has no answer within a second. Clients retry soon after a ' +
      `refusal, so the numbers of requests differ. Messages take ${this.knobs.d} ms and disk syncs ${sync} ` +
      'ms. The linearizable and sequential levels use Raft. To measure the same in a terminal: ';
    update(this.note, note, h('code', { text: command }));
    this.seek(this.t);
    this.box.dataset.ready = String(this.asked);
    this.box.dataset.refused = recordings
      .map(({ cap: { minority } }) => `${minority.refused}/${minority.asked}`)
      .join(' ');
  }

  drawQuestion() {
    const { answer } = this;
    if (!answer) return;
    const { recordings, alone } = answer,
      isOver = this.t >= this.end,
      levels = recordings.filter((recording) => writes(recording)).map(({ cap }) => cap.level),
      right = GUESSES.find(([, guessed]) => guessed.join() === levels.join());
    const choose = (/** @type {string} */ text) => {
      this.guess = text;
      if (isOver) this.play();
      else this.drawQuestion();
    };
    const buttons = GUESSES.map(([text]) => {
      const attributes = { 'aria-pressed': String(this.guess === text), onclick: () => choose(text) };
      return h('button', { type: 'button', class: 'answer', key: text, text, ...attributes });
    });
    const verdict = this.guess === right?.[0] ? 'Correct.' : `The answer is: ${list(levels) || 'none'}.`,
      reason =
        'A linearizable or sequential write needs the disks of a majority. A causal or eventual write ' +
        'only needs the disk of one member.';
    const says = !isOver ? 'Watch, or drag the slider.' : this.guess === null ? '' : `${verdict} ${reason}`;
    update(
      this.question,
      h('h2', { text: `At which levels can clients of ${alone} still write?` }),
      h('div', { class: 'answers', role: 'group', 'aria-label': 'Your guess' }, ...buttons),
      h('p', { class: 'quiet-text', role: 'status', text: says }),
    );
  }

  /** The form with the settings. */
  fields() {
    const selects = SETTINGS.map(([id, label, unit, values]) => {
      const options = values.map((value) =>
        h('option', { value, text: `${value}${unit}`, selected: this.knobs[id] === value }),
      );
      const onchange = (/** @type {any} */ e) => this.change({ [id]: e.target.value });
      return field(label, h('select', { 'data-knob': id, onchange }, ...options));
    });
    const onchange = (/** @type {any} */ e) => {
      if (/^\d{1,6}$/.test(e.target.value)) this.change({ seed: e.target.value });
      else this.callbacks.showError(`The seed must be a number from 0 to ${SEED_MAX}.`);
    };
    const range = { type: 'number', min: 0, max: SEED_MAX, step: 1, value: this.knobs.seed },
      next = () => this.change({ seed: String((Number(this.knobs.seed) + 1) % (SEED_MAX + 1)) });
    return [
      ...selects,
      field('Seed', h('input', { ...range, 'data-knob': 'seed', onchange })),
      h('button', { type: 'button', class: 'verb', 'data-verb': 'seed', text: 'Next seed', onclick: next }),
    ];
  }
}

/** True if clients of the isolated member can write during the partition. @param {Recording} recording */
function writes(recording) {
  const { split_ms: split, slice_ms: slice, slices } = recording,
    { puts, puts_refused } = sumOf(recording, 'alone', split / slice, slices.length);
  return puts > puts_refused;
}

/** @param {string} label @param {HTMLElement} control */
function field(label, control) {
  return h('label', { class: 'field', key: label }, label, control);
}

/** One measure as a table with bars. @param {Measure} measure @param {Recording[]} recordings */
function chart({ id, title, about, kind, most, rows }, recordings) {
  const head = ['level', title].map((text) => h('th', { scope: 'col', text })),
    body = recordings.map(({ cap }, i) => {
      const bars = rows[i].map((one) => bar(one, kind, most));
      return h('tr', {}, h('th', { scope: 'row', text: cap.level }), h('td', {}, ...bars));
    });
  return h(
    'table',
    { class: 'cap-measure', key: id, 'data-measure': id },
    h('caption', {}, h('strong', { text: title }), ` ${about}`),
    h('thead', { class: 'unseen' }, h('tr', {}, ...head)),
    h('tbody', {}, ...body),
  );
}

/** @param {Bar} bar @param {string} kind @param {number} most */
function bar({ value, text, second, upto }, kind, most) {
  const from = share(value, most),
    rect = { height: 12, rx: 2 };
  const line = upto !== undefined && {
    class: 'upto',
    x: `${from}%`,
    y: 5,
    width: `${Math.max(0, share(upto, most) - from)}%`,
    height: 2,
  };
  const svg = s(
    'svg',
    { width: '100%', height: 12, 'aria-hidden': 'true', class: kind },
    s('rect', { class: 'whole', width: '100%', ...rect }),
    s('rect', { class: second ? 'second' : 'first', width: `${from}%`, ...rect }),
    line && s('rect', line),
  );
  return h('div', { class: 'cap-bar' }, svg, h('span', { text }));
}
