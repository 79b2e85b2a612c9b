// @ts-check
/**
 * One protocol's transfer over time. Each bank is a band with its balance and its lock, the coordinator is a
 * line between them, and the sum of both accounts is a band below.
 */

import { duration, sentence } from '../data/words.js';
import { put, s } from '../shell/dom.js';
import {
  OWNERS,
  TOTAL,
  accountsOf,
  hasVotes,
  isWrong,
  loggedAt,
  machineName,
  messagesOf,
  outcomeOf,
  replicationOf,
  spansOf,
} from './recording.js';

/** @typedef {import('./recording.js').Recording} Recording @typedef {import('./recording.js').Span} Span */
/** @typedef {import('./recording.js').Message} Message */
/**
 * `knots` are pairs of a time and its position, in any unit; the last one is the end of the recording.
 * `inject` is called when the user clicks a machine's line.
 * `messages` are those to draw, by default all. If they are given, each is a target for a figure's faults.
 * @typedef {{width:number, height:number, knots:number[][], messages?:Message[], inject?:Inject}} Layout
 * @typedef {(whom:'c'|'b1'|'b2', t:number, at:DOMRect) => void} Inject
 */
/** A band at one moment. The first text that fits is drawn. @typedef {{kind:string, texts:string[]}} Look */

const BAND = 30,
  AXIS = 28,
  TOP = 12;
/** Width of the names and balances: below `NARROW_MAX`, and above. */
const GUTTER_NARROW = 80,
  GUTTER = 118,
  NARROW_MAX = 560;
/** Approximate size of a letter. */
const LETTER = 7.8,
  LABEL_LETTER = 7,
  LINE = 15;
/** A message shows its content if there is room for this many letters after its name. */
const CONTENT_LETTERS = 7;
/** Minimum distance between the times on the axis. */
const TICK_GAP = 58;
/** A longer time without a message in flight is drawn as wide as this. */
const SILENCE_NS = 22e6;
const PRE_COMMIT_STRETCH = 2;
/** Part of its way after which a lost message ends. */
const LOST_AT = 0.8;
const PADLOCK = 'M-5 -1h10v8h-10zM-3 -1v-3a3 3 0 0 1 6 0v3h-1.4v-3a1.6 1.6 0 0 0 -3.2 0v3z';

/**
 * Returns knots that shorten the times without messages, and make room for the name of a pre-commit.
 * @param {Pick<Message, 't'|'at'|'name'|'fault'>[]} messages @param {number} until
 */
export function withoutSilence(messages, until) {
  const knots = [[0, 0]];
  const extend = (/** @type {number} */ to, /** @type {number} */ most, stretch = 1) => {
    const [t, x] = knots[knots.length - 1];
    if (to > t) knots.push([to, x + Math.min(most, stretch * (to - t))]);
  };
  // The way of a delayed message counts as silence, or it would leave no room for the others.
  const flights = messages.map((one) => (one.fault === 'delay' ? { ...one, t: one.at } : one));
  for (const { t, at, name } of flights.sort((a, b) => a.t - b.t)) {
    extend(t, SILENCE_NS);
    extend(Math.min(at, until), Infinity, name === 'pre-commit' ? PRE_COMMIT_STRETCH : 1);
  }
  extend(until, 2 * SILENCE_NS);
  return knots;
}

export class Ladder {
  /** @param {Recording} recording @param {Layout} layout */
  constructor(recording, layout) {
    const { width, height, knots } = layout;
    this.recording = recording;
    this.layout = layout;
    this.until = knots[knots.length - 1][0];
    this.scale = scaleOf(knots, width < NARROW_MAX ? GUTTER_NARROW : GUTTER, width - 6);
    this.spans = spansOf(recording, this.until);
    this.outcome = outcomeOf(recording, this.until);
    this.rows = rowsOf(recording, height);
    /** Signs and names, with the times at which they appear. @type {[number, Element][]} */ this.signs = [];
    /** Areas that names of messages cover. @type {number[][]} */ this.taken = [];
    /** Show the state at the cursor. @type {((span:Span, t:number) => void)[]} */ this.readings = [];
    this.cursor = s('path', { class: 'rung-cursor' });
    this.later = s('rect', { class: 'rung-later', y: 0, height: height - AXIS });
    const ids = recording.machines.map(([id]) => id),
      lines = [...ids.flatMap((id) => this.#machine(id)), ...this.#sum(), ...this.#messages()];
    for (const e of [...recording.events, ...replicationOf(recording)]) this.#sign(e);
    this.box = s(
      'svg',
      { key: this, viewBox: `0 0 ${width} ${height}`, class: 'rung-svg', role: 'img' },
      ...lines,
      this.later,
      this.cursor,
      ...this.#axis(),
      ...(layout.inject ? ids.map((id) => this.#target(id)) : []),
      ...this.signs.map(([, sign]) => sign),
    );
  }

  /** @param {number} t */
  moveTo(t) {
    const x = this.scale.x(t),
      { width, height } = this.layout,
      span = this.spans.findLast((one) => one.t <= t) ?? this.spans[0];
    put(this.cursor, { d: t < this.until && `M${x} 0V${height - AXIS + 6}` });
    put(this.later, { x, width: Math.max(0, width - x) });
    put(this.box, { 'aria-label': `At ${duration(t)}, Ann has $${span.a} and Bob has $${span.b}.` });
    for (const [from, sign] of this.signs) put(sign, { 'data-later': from > t });
    for (const read of this.readings) read(span, t);
  }

  /** @param {string} id */
  #machine(id) {
    const y = this.rows[id],
      { x, from } = this.scale,
      name = sentence(machineName(this.recording, id)),
      isBank = id.startsWith('b');
    // A bank's line is the edge of its band that faces the coordinator. It only shows faults.
    const lines = timesOf(this.recording, id, this.until)
      .filter(({ kind }) => !isBank || kind !== 'up')
      .map((time) =>
        s('path', { d: `M${x(time.from)} ${this.#edge(id)}H${x(time.to)}`, class: `rung-line ${time.kind}` }),
      );
    if (!isBank) {
      const text = from < GUTTER ? name.replace('inator', '.') : name;
      if (this.recording.protocol === '2pc-replicated') return [...this.#replica(id, text), ...lines];
      return [s('text', { x: 0, y, class: 'rung-name', text }), ...lines];
    }
    const accounts = accountsOf(this.recording, id);
    const look = (/** @type {Span} */ span) => {
      const balance = accounts.map((one) => `${OWNERS[one]} $${span[one]}`).join(', '),
        kind = span.down.includes(id) ? 'down' : span.locked.includes(id) ? 'locked' : 'plain',
        texts = kind === 'plain' ? [balance] : [`${balance}, ${kind}`, kind];
      return { kind, texts: accounts.length > 1 ? texts : [...texts, `$${span[accounts[0]]}`] };
    };
    const balances = accounts.flatMap((one, i) =>
      this.#reading(y + 18 * i, one, look, (span) => `${OWNERS[one]} $${span[one]}`),
    );
    return [...this.#band(y, name, look), ...balances, ...lines];
  }

  /**
   * A node of a replicated coordinator, with its role and its log at the cursor.
   * @param {string} id
   * @param {string} text
   */
  #replica(id, text) {
    const { recording } = this;
    const y = this.rows[id];
    const name = s('text', { x: 0, y: y - 7 });
    const log = s('text', { x: 0, y: y + 7, 'data-log': id });
    const takeovers = replicationOf(recording).filter((e) => e.kind === 'leads');
    const logged = loggedAt(recording).get(id) ?? Infinity;
    const times = timesOf(recording, id, this.until);
    if (id === recording.asked) this.#sign({ t: 0, kind: 'leads', who: id, what: null });
    this.readings.push((_, t) => {
      const isDown = times.findLast(({ from }) => from <= t)?.kind === 'down';
      const leads = !isDown && id === (takeovers.findLast((e) => e.t <= t)?.who ?? recording.asked);
      const state = isDown ? 'down' : t >= logged ? 'commit' : 'empty';
      put(name, { text: leads ? `Leader ${id.slice(1)}` : text, class: `rung-name${leads ? ' leads' : ''}` });
      put(log, { text: isDown ? 'crashed' : `log: ${state}`, class: `rung-log ${state}` });
    });
    return [name, log];
  }

  #sum() {
    const look = (/** @type {Span} */ span) => {
      const sum = span.a + span.b,
        off = sum < TOTAL ? `$${TOTAL - sum} missing` : `$${sum - TOTAL} too much`;
      if (isWrong(span)) return { kind: 'wrong', texts: [`$${sum} instead of $${TOTAL}`, off, `$${sum}`] };
      if (span.down.length) return { kind: 'down', texts: ['a bank is down'] };
      if (span.locked.length) return { kind: 'locked', texts: ['locked: readers wait', 'locked'] };
      return { kind: 'whole', texts: [`$${sum}`] };
    };
    // Half a transfer behind a lock is no total that anyone can read.
    const total = (/** @type {Span} */ { a, b, down, locked }) =>
      down.length || (locked.length && a + b !== TOTAL) ? '?' : `$${a + b}`;
    const y = this.rows.sum;
    return [...this.#band(y, 'Total', look), ...this.#reading(y, 'sum', look, total)];
  }

  /** @param {number} y @param {string} name @param {(span:Span) => Look} look */
  #band(y, name, look) {
    const { x } = this.scale,
      starts = this.spans.filter((span, i) => !i || look(span).texts[0] !== look(this.spans[i - 1]).texts[0]);
    const parts = starts.map((span, i) => {
      const { kind, texts } = look(span),
        left = x(span.t),
        width = Math.max(1, x(starts[i + 1]?.t ?? this.until) - left - 1),
        text = texts.find((one) => one.length * LETTER + 6 < width);
      this.signs.push([span.t, s('text', { x: left + 4, y, text })]);
      return s('rect', { x: left, y: y - BAND / 2, width, height: BAND, rx: 4, class: `rung-band ${kind}` });
    });
    return [s('text', { x: 0, y: y - 13, class: 'rung-name', text: name }), ...parts];
  }

  /**
   * A balance at the cursor, with a padlock while it is locked.
   * @param {number} y @param {string} name @param {(span:Span) => Look} look
   * @param {(span:Span) => string} says
   */
  #reading(y, name, look, says) {
    const { from } = this.scale,
      balance = s('text', { x: 0, y: y + 7, 'data-balance': name }),
      place =
        from < GUTTER ? `translate(${from - 16} ${y - 14})` : `translate(${from - 20} ${y + 4}) scale(1.4)`,
      lock = s('path', { d: PADLOCK, class: 'rung-padlock', transform: place });
    this.readings.push((span) => {
      const { kind } = look(span);
      put(balance, { text: says(span), class: `rung-balance ${kind}` });
      put(lock, { display: kind !== 'locked' && 'none' });
    });
    return [balance, lock];
  }

  /** Returns the height at which messages leave and reach a machine. @param {string} id */
  #edge(id) {
    return this.rows[id] + (id === 'b1' ? BAND / 2 : id === 'b2' ? -BAND / 2 : 0);
  }

  #messages() {
    const { x } = this.scale,
      { messages = messagesOf(this.recording) } = this.layout;
    return messages.map((one) => {
      const [x1, y1] = [x(one.t), this.#edge(one.from)],
        [dx, dy] = [x(one.at) - x1, this.#edge(one.to) - y1],
        length = Math.hypot(dx, dy) * (one.isLost ? LOST_AT : 1) * (one.isLost && isAcross(one) ? 0.5 : 1),
        angle = (Math.atan2(dy, dx) * 180) / Math.PI;
      this.#label(one, [x1, y1, dx, dy], angle);
      const transform = `translate(${x1} ${y1}) rotate(${angle})`;
      if (this.layout.messages && !one.isLost) {
        // The ends of the arrow are left to the machines.
        const area = { d: `M${0.25 * length} 0H${0.75 * length}`, transform };
        this.signs.push([one.t, s('path', { ...area, class: 'rung-grip', 'data-target': one.id })]);
      }
      const kind = one.isLost ? 'gone' : '';
      return s(
        'g',
        { class: `rung-message ${kind}`, transform },
        s('path', { d: `M0 0H${length}` }),
        s('path', { d: one.isLost ? cross(length, 0, 4) : `M${length - 8} -4l8 4l-8 4` }),
      );
    });
  }

  /**
   * Names a message, if there is room.
   * @param {Message} message @param {number[]} line @param {number} angle
   */
  #label(message, [x1, y1, dx, dy], angle) {
    const { t, at, fault } = message,
      content = fault === 'delay' ? '(late)' : message.content,
      whole = `${message.name} ${content}`.trim(),
      name = (message.name.length + CONTENT_LETTERS) * LABEL_LETTER <= dx - 4 ? whole : message.name,
      size = name.length * LABEL_LETTER,
      isLevel = size <= dx - 4,
      [width, height] = isLevel ? [size, LINE] : [LINE, size * 0.7];
    // Slanted names of crossing messages would cover each other.
    const isCrammed = name === 'decision?' || (size > Math.hypot(dx, dy) && name !== 'pre-commit');
    if (!isLevel && isCrammed) return;
    for (const part of isAcross(message) ? [0.25] : isLevel ? [0.5, 0.25] : [0.5]) {
      const [x, y] = [x1 + dx * part, y1 + dy * part],
        overlaps = (/** @type {number[]} */ [ox, oy, ow, oh]) =>
          2 * Math.abs(x - ox) < width + ow && 2 * Math.abs(y - oy) < height + oh;
      if (this.taken.some(overlaps)) continue;
      this.taken.push([x, y, width, height]);
      const transform = !isLevel && `rotate(${angle} ${x} ${y}) translate(0 ${9 * Math.sign(dy)})`;
      this.signs.push([t + (at - t) * part, s('text', { x, y, transform, class: 'rung-label', text: name })]);
      return;
    }
  }

  /** Marks a fault or a decision. @param {Omit<import('./recording.js').Event, 'to'|'at'|'message'>} e */
  #sign({ t, kind, who, what }) {
    const isDecision = (kind === 'applied' || kind === 'decided') && hasVotes(this.recording),
      text = isDecision
        ? `${what}s`
        : { crash: 'crashes', start: 'restarts', cut: 'cut off', leads: 'leads' }[kind];
    if (!text) return;
    const width = text.length * LETTER + 10,
      x = Math.min(this.scale.x(t), this.scale.to - width),
      // On a bank, the sign is at the outer edge of the band.
      y = this.rows[who] + 1.2 * (this.rows[who] - this.#edge(who));
    const parts = [
      s('rect', { x, y: y - 9, width, height: 18, rx: 4 }),
      s('text', { x: x + width / 2, y, text }),
    ];
    this.signs.push([t, s('g', { class: `rung-sign ${isDecision ? what : kind}` }, ...parts)]);
  }

  /** The axis is dotted where time is compressed. */
  #axis() {
    const { x, to } = this.scale,
      { knots, height } = this.layout,
      y = height - AXIS + 4,
      slopes = knots.slice(1).map(([t, at], i) => (at - knots[i][1]) / (t - knots[i][0]));
    const parts = slopes.map((slope, i) => {
      const kind = slope < Math.max(...slopes) / 2 ? 'rung-axis compressed' : 'rung-axis';
      return s('path', { class: kind, d: `M${x(knots[i][0])} ${y}H${x(knots[i + 1][0])}` });
    });
    let last = -Infinity;
    for (const [t] of knots) {
      const isEnd = t === this.until;
      if (!isEnd && (x(t) - last < TICK_GAP || to - x(t) < 1.3 * TICK_GAP)) continue;
      last = x(t);
      const text = t < 1e9 ? `${Math.round(t / 1e6)} ms` : `${Number((t / 1e9).toFixed(2))} s`;
      parts.push(
        s('path', { class: 'rung-axis', d: `M${last} ${y}v5` }),
        s('text', { class: 'rung-tick', x: last, y: y + 14, 'text-anchor': isEnd ? 'end' : 'middle', text }),
      );
    }
    return parts;
  }

  /** The area in which a click injects a fault into a machine. @param {string} id */
  #target(id) {
    const { from, to, t } = this.scale,
      whom = id === 'b1' || id === 'b2' ? id : 'c';
    const onclick = (/** @type {MouseEvent} */ e) => {
      const { left, width } = /** @type {Element} */ (e.currentTarget).getBoundingClientRect(),
        at = t(from + ((e.clientX - left) / width) * (to - from));
      this.layout.inject?.(whom, Math.round(at / 1e6) * 1e6, new DOMRect(e.clientX, e.clientY, 1, 1));
    };
    const area = { x: from, y: this.rows[id] - 22, width: to - from, height: 44 };
    return s('rect', { ...area, class: 'rung-hit', 'data-line': id, onclick });
  }
}

/** True for a message between the banks. @param {Message} message */
function isAcross({ from, to }) {
  return from.startsWith('b') && to.startsWith('b');
}

/** Returns the heights of the machines and of the sum. @param {Recording} recording @param {number} height */
function rowsOf({ machines }, height) {
  const sum = height - AXIS - BAND / 2 - 3,
    [b1, b2] = [TOP + BAND / 2, sum - BAND - 18],
    coordinators = machines.filter(([, part]) => part === 'coordinator'),
    middle = machines.length - coordinators.length > 1 ? (b1 + b2) / 2 : b2,
    gap = Math.max(22, (b2 - b1) / 6),
    /** @type {Record<string, number>} */ rows = { b1, b2, sum };
  coordinators.forEach(([id], i) => (rows[id] = middle + (i - (coordinators.length - 1) / 2) * gap));
  return rows;
}

/**
 * Returns when a machine was up, down and cut off.
 * @param {Recording} recording @param {string} id @param {number} until
 */
function timesOf({ events }, id, until) {
  const parts = [];
  let from = 0,
    isUp = true,
    isCut = false;
  const kind = () => (!isUp ? 'down' : isCut ? 'cut' : 'up');
  for (const e of events) {
    const isOwn = e.who === id && ['crash', 'start', 'cut'].includes(e.kind);
    if (!isOwn && e.kind !== 'heal') continue;
    parts.push({ from, to: e.t, kind: kind() });
    from = e.t;
    if (e.kind === 'crash' || e.kind === 'start') isUp = e.kind === 'start';
    else isCut = e.kind === 'cut';
  }
  return [...parts, { from, to: until, kind: kind() }];
}

/** Maps times to positions and back. @param {number[][]} knots @param {number} from @param {number} to */
function scaleOf(knots, from, to) {
  const times = knots.map(([t]) => t),
    places = knots.map(([, x]) => from + (x / knots[knots.length - 1][1]) * (to - from));
  const linear = (/** @type {number[]} */ xs, /** @type {number[]} */ ys) => (/** @type {number} */ x) => {
    const i = xs.findIndex((one) => one > x);
    if (i <= 0) return ys[i ? ys.length - 1 : 0];
    return ys[i - 1] + ((x - xs[i - 1]) / (xs[i] - xs[i - 1])) * (ys[i] - ys[i - 1]);
  };
  return { x: linear(times, places), t: linear(places, times), from, to };
}

/** @param {number} x @param {number} y @param {number} size */
function cross(x, y, size) {
  return `M${x - size} ${y - size}L${x + size} ${y + size}M${x - size} ${y + size}L${x + size} ${y - size}`;
}
