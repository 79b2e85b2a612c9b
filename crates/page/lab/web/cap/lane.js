// @ts-check
/**
 * One consistency level under the partition: the requests on both sides in slices, and the writes not yet
 * seen.
 */

import { h, put, s } from '../shell/dom.js';
import { laneSays, partsOf, time, unseen } from './sums.js';

/** @typedef {import('./sums.js').Recording} Recording */
/** @typedef {import('./sums.js').Names} Names */
/** @typedef {import('./sums.js').SideName} SideName */

const ROW = 50,
  GAP = 7,
  MISSED = 34,
  TOP = 16,
  AXIS = 18;
/** Minimum time after the partition that is shown, in milliseconds. */
const TAIL_MS = 350;
/** Below this width, names are short. */
const NARROW_MAX = 560;

export class CapLane {
  /**
   * @param {Recording} recording @param {Recording[]} all all levels, which share one scale
   * @param {Names} names
   * @param {number} width @param {(t:number) => void} seek
   * @param {string} [id] name of the lane's patterns, unique in the page
   */
  constructor(recording, all, names, width, seek, id = recording.cap.level) {
    this.id = id;
    this.recording = recording;
    this.names = names;
    this.width = width;
    this.isNarrow = width < NARROW_MAX;
    const left = this.isNarrow ? 52 : 112,
      right = 6,
      tail = Math.max(TAIL_MS, ...all.map(({ cap }) => cap.convergence_ms ?? 0)),
      per = (width - left - right) / (recording.end_ms + tail);
    this.x = (/** @type {number} */ t) => left + t * per;
    this.height = TOP + 2 * ROW + MISSED + 3 * GAP + AXIS;
    this.base = { alone: TOP + ROW, others: TOP + 2 * ROW + GAP, missed: TOP + 2 * ROW + MISSED + 2 * GAP };
    this.later = s('rect', { class: 'rung-later', y: 0, height: this.height - AXIS });
    this.cursor = s('path', { class: 'rung-cursor' });
    const lines = Object.values(this.base).map((y) =>
      s('path', { class: 'cap-base', d: `M${left} ${y + 0.5}H${width - right}` }),
    );
    const parts = [
      this.defs(),
      ...this.partition(),
      ...this.rowNames(),
      ...this.bars('alone', all),
      ...this.bars('others', all),
      ...lines,
      ...this.missed(all),
      ...this.convergence(),
      ...this.ticks(),
      this.later,
      this.cursor,
      // Covers the whole chart, so that a drag can begin anywhere.
      s('rect', { class: 'cap-hit', x: left, y: 0, width: width - left - right, height: this.height }),
    ];
    const size = { viewBox: `0 0 ${width} ${this.height}`, width, height: this.height };
    this.svg = s('svg', { ...size, class: 'cap-svg', role: 'img' }, ...parts);
    this.svg.addEventListener('pointerdown', (/** @type {PointerEvent} */ e) => {
      this.svg.setPointerCapture(e.pointerId);
      seek(this.at(e));
    });
    this.svg.addEventListener('pointermove', (/** @type {PointerEvent} */ e) => {
      if (this.svg.hasPointerCapture(e.pointerId)) seek(this.at(e));
    });
    this.says = h('p', { class: 'cap-says' });
    this.reading = h('p', { class: 'quiet-text cap-reading' });
    this.box = h(
      'section',
      { class: 'cap-lane', 'data-level': recording.cap.level, key: this },
      h('div', { class: 'cap-head' }, h('h2', { text: recording.cap.level }), this.says),
      this.svg,
      this.reading,
      ...recording.cap.violations.map((text) => h('p', { class: 'warning', text })),
    );
  }

  /** Returns the time under the pointer. @param {PointerEvent} e */
  at(e) {
    const box = this.svg.getBoundingClientRect(),
      x = ((e.clientX - box.left) / box.width) * this.width;
    return (x - this.x(0)) / (this.x(1) - this.x(0));
  }

  /** Patterns that distinguish the bars without colours. */
  defs() {
    const { id } = this,
      units = { width: 5, height: 5, patternUnits: 'userSpaceOnUse' };
    const dots = s('circle', { cx: 2.5, cy: 2.5, r: 1.1, class: 'cap-dot' }),
      stripe = s('path', { d: 'M0 0V5', class: 'cap-stripe' });
    return s(
      'defs',
      {},
      s('pattern', { id: `cap-dots-${id}`, ...units }, dots),
      s('pattern', { id: `cap-hatch-${id}`, ...units, patternTransform: 'rotate(45)' }, stripe),
    );
  }

  /** The time of the partition. */
  partition() {
    const x = this.x(this.recording.split_ms),
      area = { x, y: 0, width: this.x(this.recording.end_ms) - x, height: this.height - AXIS },
      text = this.isNarrow ? 'cut off' : `${this.names.alone} is cut off`;
    return [
      s('rect', { class: 'cap-cut', ...area }),
      s('text', { class: 'cap-cut-name', x: x + 5, y: 11 }, text),
    ];
  }

  rowNames() {
    const { alone, others } = this.names,
      rest = others.length > 2 ? 'at the others' : `at ${others.join(', ')}`;
    const names = this.isNarrow ? [alone, 'others', 'unseen'] : [`at ${alone}`, rest, 'unseen writes'],
      middles = [this.base.alone - ROW / 2, this.base.others - ROW / 2, this.base.missed - MISSED / 2];
    return names.map((text, i) => s('text', { class: 'cap-name', x: 0, y: middles[i] }, text));
  }

  /** @param {SideName} side @param {Recording[]} all */
  bars(side, all) {
    const { slices, slice_ms: wide, end_ms: end } = this.recording,
      requests = all.flatMap((one) => one.slices.map((slice) => slice[side].puts + slice[side].gets)),
      scale = (ROW - 4) / Math.max(1, ...requests),
      space = this.x(wide) - this.x(0) > 5 ? 1 : 0;
    const fills = {
      fresh: '',
      stale: `url(#cap-dots-${this.id})`,
      refused: `url(#cap-hatch-${this.id})`,
    };
    return slices.flatMap((_, i) => {
      const parts = partsOf(this.recording, side, i),
        x = this.x(i * wide),
        width = Math.max(0.5, this.x(Math.min(end, (i + 1) * wide)) - x - space);
      let y = this.base[side];
      return /** @type {const} */ (['fresh', 'stale', 'refused']).flatMap((kind) => {
        const height = parts[kind] * scale,
          fill = fills[kind];
        if (!height) return [];
        y -= height;
        const rect = { x, y, width, height },
          bar = s('rect', { ...rect, class: `cap-${kind}` });
        return fill ? [bar, s('rect', { ...rect, fill })] : [bar];
      });
    });
  }

  /**
   * For each side that answers reads: the number of writes on the other side that it has not seen.
   * @param {Recording[]} all
   */
  missed(all) {
    const { slices, slice_ms: wide } = this.recording,
      count = slices.length,
      most = Math.max(
        1,
        ...all.flatMap((one) => [unseen(one, 'alone', count), unseen(one, 'others', count)]),
      );
    const line = (/** @type {SideName} */ side) => {
      const points = slices.flatMap((slice, i) => {
        if (slice[side].gets === slice[side].gets_refused) return [];
        const y = this.base.missed - (unseen(this.recording, side, i + 1) / most) * (MISSED - 4);
        return [`${this.x((i + 0.5) * wide).toFixed(1)} ${y.toFixed(1)}`];
      });
      return s('path', { class: `cap-behind ${side}`, d: points.length ? `M${points.join('L')}` : '' });
    };
    return [line('others'), line('alone')];
  }

  /** The time from the end of the partition until all members have the same data. */
  convergence() {
    const { cap, end_ms: end, split_ms: split } = this.recording;
    if (cap.convergence_ms === null) return [];
    const x = this.x(end),
      width = Math.max(2, this.x(end + cap.convergence_ms) - x),
      area = s('rect', { class: 'cap-same', x, y: 0, width, height: this.base.missed });
    const text = `same data after ${time(cap.convergence_ms)}`,
      label = s('text', { class: 'cap-same-name', x: x - 5, y: 11 }, text);
    return x - this.x(split) > 280 ? [area, label] : [area];
  }

  ticks() {
    const { split_ms: split, end_ms: end } = this.recording,
      step = (end > 12_000 || this.isNarrow ? 2 : 1) * 1000,
      ticks = [];
    for (let t = split % step; t <= end; t += step) {
      const x = this.x(t);
      ticks.push(
        s('path', { class: 'cap-tick', d: `M${x} ${this.height - AXIS}v4` }),
        s('text', { class: 'cap-tick-name', x, y: this.height - 4 }, `${(t - split) / 1000} s`),
      );
    }
    return ticks;
  }

  /** @param {number} t */
  moveTo(t) {
    const { recording, names, width } = this,
      x = this.x(t),
      isOver = t >= recording.end_ms,
      says = laneSays(recording, t, names);
    put(this.cursor, { d: isOver ? '' : `M${x} 0V${this.height - AXIS}` });
    put(this.later, { x, width: isOver ? 0 : Math.max(0, width - x) });
    put(this.says, { text: says });
    put(this.svg, { 'aria-label': `${recording.cap.level}: ${says}` });
    const i = Math.min(recording.slices.length - 1, Math.floor(t / recording.slice_ms));
    const sides = `${names.alone}: ${this.slice('alone', i)}; the others: ${this.slice('others', i)}`;
    put(this.reading, { text: isOver ? '' : `In these ${Math.round(recording.slice_ms)} ms at ${sides}.` });
  }

  /** Describes the requests of one side in a slice. @param {SideName} side @param {number} i */
  slice(side, i) {
    const { fresh, stale, refused } = partsOf(this.recording, side, i);
    const parts = [
      fresh && `${fresh} answered`,
      stale && `${stale} answered with missing writes`,
      refused && `${refused} refused`,
    ];
    return parts.filter(Boolean).join(', ') || 'no requests';
  }
}

/** The meaning of the bars and lines. @param {string} [id] a lane that has the patterns */
export function legend(id = 'linearizable') {
  const bars = [
    ['fresh', '', 'answered'],
    ['stale', 'cap-dots', 'answered, but acknowledged writes are missing'],
    ['refused', 'cap-hatch', 'refused'],
  ].map(([kind, sign, text]) => {
    const size = { width: 16, height: 14 },
      fill = sign && s('rect', { ...size, fill: `url(#${sign}-${id})` }),
      look = { viewBox: '0 0 16 14', ...size, class: 'cap-key', 'aria-hidden': 'true' };
    return h('li', {}, s('svg', look, s('rect', { class: `cap-${kind}`, ...size }), fill), text);
  });
  const look = { viewBox: '0 0 22 14', width: 22, height: 14, 'aria-hidden': 'true' },
    line = (/** @type {string} */ side, /** @type {string} */ text) =>
      h('li', {}, s('svg', look, s('path', { d: 'M1 12L21 2', class: `cap-behind ${side}` })), text);
  const lines = [
    line('alone', 'writes of the other side not yet seen, at the isolated member'),
    line('others', 'the same at the others'),
  ];
  return h('ul', { class: 'cap-legend', 'aria-label': 'Legend' }, ...bars, ...lines);
}
