// @ts-check
/**
 * $100 from bank 1 to bank 2, with every commit protocol under the same faults. The address contains the
 * faults.
 */

import { Ladder, withoutSilence } from './ladder.js';
import {
  APPROACHES,
  HAPPENS,
  HAPPENS_TO_MESSAGE,
  WHO,
  answerTime,
  messageName,
  messagesOf,
  record,
  transferAddress,
  withoutRetries,
} from './recording.js';
import { partsOf, unpack } from '../data/script.js';
import { sentence } from '../data/words.js';
import { calm, h, onWidth, put, update } from '../shell/dom.js';
import { showMenu } from '../shell/menu.js';
import { pushAddress } from '../shell/past.js';

/** @typedef {import('./recording.js').Fault} Fault */
/** @typedef {import('./recording.js').MachineFault} MachineFault */
/** @typedef {import('./recording.js').Answer} Answer @typedef {import('./recording.js').Measured} Measured */

const MS = 1e6;
/** Length of the recording. */
const UNTIL = 10e9;
/** A narrower lane is scaled down. */
const WIDTH_MIN = 460;
/** Heights of a lane, and of each machine in it. */
const LANE = 170,
  MACHINE = 44;
/** Playing time of the recording, in milliseconds. */
const PLAY_MS = 9000;

/** Examples. @type {{id:string, title:string, about:string, refused:boolean, injected:Fault[]}[]} */
const SCENES = [
  {
    id: 'calm',
    title: 'No faults',
    about:
      'All protocols transfer the money. They differ in the number of messages, in the time that the ' +
      'client waits, and in what readers see meanwhile.',
    refused: false,
    injected: [],
  },
  {
    id: 'no',
    title: 'Bank 2 refuses',
    about:
      'The account does not exist at bank 2. With a protocol, the transfer is undone or never happens. ' +
      'Without one, the money has left bank 1 and is lost.',
    refused: true,
    injected: [],
  },
  {
    id: 'death',
    title: 'The coordinator crashes after the votes',
    about:
      'In two-phase commit, the banks keep their locks until the coordinator is back. The saga stalls ' +
      'too, with $100 missing. Three-phase commit and the replicated coordinator abort without it.',
    refused: false,
    injected: [
      { at: 70 * MS, kind: 'crash', whom: 'c' },
      { at: 4500 * MS, kind: 'start', whom: 'c' },
    ],
  },
  {
    id: 'partition',
    title: 'Bank 2 is cut off',
    about:
      'Two-phase commit waits until the network heals. Three-phase commit treats a bank that does not ' +
      'answer as crashed: one side commits, and the other aborts.',
    refused: false,
    injected: [
      { at: 110 * MS, kind: 'cut', whom: 'b2' },
      { at: 4500 * MS, kind: 'heal', whom: 'b2' },
    ],
  },
  {
    id: 'bank',
    title: 'Bank 2 crashes and restarts',
    about: 'In two-phase commit, bank 2 commits after its restart: it had synced its vote before it sent it.',
    refused: false,
    injected: [
      { at: 90 * MS, kind: 'crash', whom: 'b2' },
      { at: 1500 * MS, kind: 'start', whom: 'b2' },
    ],
  },
];

const ABOUT =
  'The banks are independent systems, without a common clock, disk or owner. All protocols get the same ' +
  'transfer, crashes and partitions. Click a machine’s line to inject a fault there.';

const COSTS =
  'The messages with the banks, the syncs before the answer and the client’s wait are those of a transfer ' +
  'without faults. The other figures are measured in the run above.';

export class Transfer {
  /**
   * @param {HTMLElement} box
   * @param {{showError:(why:string) => void, announce:(text:string) => void}} callbacks
   */
  constructor(box, callbacks) {
    this.box = box;
    this.callbacks = callbacks;
    this.asked = 0;
    /** @type {Fault[]} */ this.injected = [];
    this.refused = false;
    /** @type {typeof SCENES[0]|null} */ this.scene = null;
    /** The protocol that the address is about. @type {string|undefined} */ this.first = undefined;
    this.t = UNTIL;
    this.playing = 0;
    /** @type {Ladder[]} */ this.ladders = [];
    /** @type {Answer|null} */ this.answer = null;
    this.about = h('p');
    this.scenes = h('div', { class: 'verb-list', role: 'group', 'aria-label': 'Examples' });
    this.clock = h('span', { class: 'now' });
    this.slider = h('input', {
      type: 'range',
      'aria-label': 'Time',
      oninput: () => {
        cancelAnimationFrame(this.playing);
        this.seek(this.ladders[0].scale.t(Number(this.slider.value)));
      },
    });
    this.refuses = h('input', {
      type: 'checkbox',
      'data-verb': 'refuse',
      onchange: () => {
        this.refused = this.refuses.checked;
        this.change(this.injected);
      },
    });
    this.list = h('ul', { class: 'fault-list' });
    this.lanes = h('div', { class: 'rungs' });
    this.costs = h('div', { class: 'wide', tabindex: 0 });
    onWidth(box, () => this.draw());
  }

  /** The parts of the page that never change. */
  skeleton() {
    const play = { class: 'verb', 'data-verb': 'play', text: 'Play', onclick: () => this.play() };
    return [
      h(
        'header',
        { class: 'page-head' },
        h('p', { class: 'eyebrow', text: 'Transfer' }),
        h('h1', { text: '$100 moves from bank 1 to bank 2' }),
        this.about,
      ),
      this.scenes,
      h(
        'div',
        { class: 'controls' },
        h('button', { type: 'button', ...play }),
        this.slider,
        this.clock,
        h('label', { class: 'check' }, this.refuses, ' bank 2 votes no'),
      ),
      this.list,
      this.lanes,
      h('section', { class: 'tables' }, h('h2', { text: 'Comparison' }), this.costs),
    ];
  }

  /** @param {string} fragment such as `#transfer&x=70:crash:c,4500:start:c` */
  async open(fragment) {
    const { told } = partsOf(fragment),
      isOwn = told.has('x') || told.has('no');
    this.scene = SCENES.find((one) => one.id === told.get('e')) ?? (isOwn ? null : SCENES[2]);
    this.injected = this.scene ? structuredClone(this.scene.injected) : faultsOf(told.get('x') ?? '');
    this.refused = this.scene ? this.scene.refused : told.has('no');
    this.first = told.get('p');
    const isFirst = !told.size;
    await this.load(isFirst ? 0 : UNTIL);
    if (isFirst) this.play();
  }

  /** @param {number} t position of the cursor afterwards */
  async load(t) {
    const asked = ++this.asked;
    try {
      const answer = await record({ faults: this.injected, refused: this.refused, until: UNTIL });
      if (asked !== this.asked) return;
      this.answer = answer;
      this.t = t;
      this.draw();
      this.box.dataset.ready = String(asked);
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
    }
  }

  /** Runs the transfer with other faults. @param {Fault[]} injected */
  change(injected) {
    this.injected = injected.sort((a, b) => a.at - b.at);
    this.scene = null;
    pushAddress(transferAddress(this.injected, this.refused, this.first));
    this.load(UNTIL);
  }

  play() {
    cancelAnimationFrame(this.playing);
    if (calm()) {
      this.seek(UNTIL);
      return;
    }
    const start = performance.now();
    const frame = (/** @type {number} */ now) => {
      const part = Math.min(1, Math.max(0, now - start) / PLAY_MS),
        { t, from, to } = this.ladders[0].scale;
      this.seek(t(from + part * (to - from)));
      if (part < 1 && !this.box.hidden) this.playing = requestAnimationFrame(frame);
    };
    if (this.ladders.length) this.playing = requestAnimationFrame(frame);
  }

  /** @param {number} t */
  seek(t) {
    this.t = t;
    for (const ladder of this.ladders) ladder.moveTo(t);
    this.slider.value = String(this.ladders[0]?.scale.x(t) ?? 0);
    put(this.clock, { text: `${(t / 1e9).toFixed(2)} s` });
  }

  draw() {
    const { answer } = this;
    if (!answer) return;
    if (!this.box.firstChild) this.box.append(...this.skeleton());
    const width = Math.max(WIDTH_MIN, this.lanes.clientWidth),
      all = new Map(answer.recordings.map((one) => [one.recording.protocol, one])),
      order = new Set([this.first ?? '', ...Object.keys(APPROACHES)]),
      shown = [...order].flatMap((id) => all.get(id) ?? []);
    const inject = (
      /** @type {MachineFault['whom']} */ whom,
      /** @type {number} */ t,
      /** @type {DOMRect} */ at,
    ) => faultMenu(whom, t, at, (fault) => this.change([...this.injected, fault]));
    const messages = shown.flatMap(({ recording }) => withoutRetries(messagesOf(recording))),
      knots = withoutSilence(messages, UNTIL);
    this.ladders = shown.map(({ recording }) => {
      const height = LANE + MACHINE * recording.machines.length;
      return new Ladder(recording, { width, height, knots, inject });
    });
    const { from, to } = this.ladders[0].scale;
    put(this.slider, { min: from, max: to, step: 1 });
    put(this.about, { text: this.scene?.about ?? ABOUT });
    this.refuses.checked = this.refused;
    update(this.scenes, ...SCENES.map((one) => this.link(one)));
    update(this.list, ...this.faults());
    update(this.lanes, ...this.ladders.map(lane));
    update(this.costs, this.table(answer, shown));
    this.seek(this.t);
  }

  /** @param {typeof SCENES[0]} scene */
  link(scene) {
    const { id, title: text } = scene,
      current = scene === this.scene ? 'true' : null;
    const looks = { class: 'verb link', 'data-scene': id, 'aria-current': current, text };
    return h('a', { key: id, href: `#transfer&e=${id}`, ...looks });
  }

  /** The injected faults, each with a button that removes it. */
  faults() {
    if (!this.injected.length)
      return [
        h('li', { class: 'quiet-text', key: 'none', text: 'No faults. Click a machine’s line to add one.' }),
      ];
    return this.injected.map((one) => {
      const text = `${(one.at / 1e9).toFixed(2)} s: ${this.describe(one)}`,
        remove = () => this.change(this.injected.filter((other) => other !== one));
      const button = { class: 'remove', 'aria-label': `Remove: ${text}`, text: '×', onclick: remove };
      return h('li', { key: text }, h('span', { text }), h('button', { type: 'button', ...button }));
    });
  }

  /** @param {Fault} fault */
  describe(fault) {
    if (!('protocol' in fault))
      return fault.kind === 'heal' ? HAPPENS.heal : `${WHO[fault.whom]} ${HAPPENS[fault.kind]}`;

    const { recording } = this.ladders.find((one) => one.recording.protocol === fault.protocol) ?? {};
    // After a change of an earlier fault, the message may no longer be on its way at this time.
    const message =
      recording && messagesOf(recording).find(({ id, fault: kind }) => kind && id === fault.whom);
    const what = message
      ? `${messageName(recording, message)} ${HAPPENS_TO_MESSAGE[fault.kind]}`
      : `no message to ${fault.kind}`;
    return `${what} (${APPROACHES[fault.protocol][0].toLowerCase()})`;
  }

  /** @param {Answer} answer @param {Measured[]} shown */
  table(answer, shown) {
    const head = [
      'approach',
      'messages',
      'syncs',
      'client waits',
      'decision',
      'locks held',
      'money missing',
      'outcome',
    ];
    const rows = shown.map(({ recording, cost }, i) => {
      const { locked, missing, says } = this.ladders[i].outcome,
        waits = span(answerTime(answer, { recording, cost })),
        decision = recording.told
          ? `${recording.told[1]} after ${span(recording.told[0] - answer.asked_at)}`
          : 'none';
      const cells = [cost.messages, cost.syncs, waits, decision, span(locked), span(missing), says];
      const name = h('th', { scope: 'row', text: APPROACHES[recording.protocol][0] });
      return h('tr', {}, name, ...cells.map((text) => h('td', { text: String(text) })));
    });
    return h(
      'table',
      { class: 'costs-table' },
      h('caption', { class: 'quiet-text', text: COSTS }),
      h('thead', {}, h('tr', {}, ...head.map((text) => h('th', { scope: 'col', text })))),
      h('tbody', {}, ...rows),
    );
  }
}

/**
 * Offers the faults of a machine at a moment.
 * @param {MachineFault['whom']} whom @param {number} t @param {DOMRect} at
 * @param {(fault:Fault) => void} inject
 */
export function faultMenu(whom, t, at, inject) {
  const add = (/** @type {MachineFault['kind']} */ kind) => () => inject({ at: t, kind, whom });
  showMenu(`${sentence(WHO[whom])} at ${span(t)}`, at, [
    { label: 'Crash', action: add('crash'), note: 'it loses everything that was not synced' },
    { label: 'Restart', action: add('start') },
    { label: 'Cut off', action: add('cut'), note: 'it keeps running, but reaches no other machine' },
    { label: 'Heal the network', action: add('heal') },
  ]);
}

/** @param {Ladder} ladder */
function lane({ recording, outcome, box }) {
  const [name, idea] = APPROACHES[recording.protocol],
    data = { 'data-rung': recording.protocol, 'data-end': outcome.kind };
  const head = h(
    'div',
    { class: 'rung-head' },
    h('h2', { text: name }),
    h('p', { class: 'quiet-text', text: idea }),
    h('p', { class: `rung-says ${outcome.kind}`, text: outcome.says }),
  );
  return h('section', { key: recording.protocol, class: 'rung', ...data }, head, box);
}

/** @param {number} ns */
function span(ns) {
  if (ns === Infinity) return 'forever';
  if (ns === 0) return '0';
  return ns >= 1e9 ? `${(ns / 1e9).toFixed(2)} s` : `${Math.round(ns / 1e6)} ms`;
}

/** @param {string} text @returns {Fault[]} */
function faultsOf(text) {
  return (unpack(text) ?? '').split(',').flatMap((part) => {
    const [at, kind, whom, protocol] = part.split(':');
    const isOnMachine = kind in HAPPENS && whom in WHO;
    const isOnMessage =
      kind in HAPPENS_TO_MESSAGE && /^m\d+$/.test(whom) && Object.hasOwn(APPROACHES, protocol);
    if (!/^\d+$/.test(at) || !(isOnMachine || isOnMessage)) return [];
    return [/** @type {Fault} */ ({ at: Number(at) * MS, kind, whom, ...(isOnMessage && { protocol }) })];
  });
}
