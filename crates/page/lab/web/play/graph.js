// @ts-check
/** The graph of configurations: the end of the reader's path, and the neighbours of each configuration. */

import { h, s } from '../shell/dom.js';

/**
 * @typedef {import('../data/flp.js').Outlook} Outlook
 * @typedef {import('../data/flp.js').Choice} Choice
 * @typedef {import('../data/flp.js').View} View
 */

/** Maximum number of earlier configurations that are drawn. */
export const PATH_MAX = 4;
/** Distance between the configurations of the path. */
const STRIDE = 104;
/** Half the width of a configuration. */
const RADIUS = 22;
/** Heights of a possible step. The graph scrolls if there are too many. */
const ROW_MIN = 32,
  ROW_MAX = 58;
/** Widths of the name of a possible step, and of the curve before it. */
const WIDE = { label: 300, curve: 110 },
  NARROW = { label: 226, curve: 56 },
  NARROW_MAX = 640;

/**
 * @param {View[]} path the last configurations; the current one is last
 * @param {string[]} steps the whole schedule
 * @param {{width:number, height:number}} size @param {(step:string) => void} take
 */
export function graph(path, steps, { width, height }, take) {
  const now = path[path.length - 1],
    { label, curve } = width < NARROW_MAX ? NARROW : WIDE,
    count = now.enabled.length,
    row = Math.max(ROW_MIN, Math.min(ROW_MAX, (height - 2) / count)),
    whole = Math.max(height - 2, row * count),
    end = width - RADIUS - 6,
    limit = count ? Math.max(RADIUS + 6, end - RADIUS - label - curve) : width - 3 * RADIUS,
    stride = Math.min(STRIDE * (count ? 1 : 1.7), limit - RADIUS - 2),
    // A phone has no room for earlier configurations beside the possible steps.
    before = stride < 2 * RADIUS ? 0 : Math.min(path.length - 1, Math.floor((limit - RADIUS - 2) / stride)),
    x = Math.min(limit, 3 * RADIUS + before * stride),
    y = height / 2;
  const earlier = path.slice(-1 - before, -1).map((view, i) => {
    const back = before - i;
    return visited(view, steps[steps.length - back], { x: x - back * stride, y, stride });
  });
  const rowAt = (/** @type {number} */ i) => (whole - row * count) / 2 + (i + 0.5) * row,
    start = end - RADIUS - label;
  return s(
    'svg',
    { viewBox: `0 0 ${width} ${whole}`, role: 'group', 'aria-label': 'Possible next steps' },
    s(
      'g',
      { key: 'path', 'aria-hidden': 'true' },
      steps.length > before && s('path', { class: 'flp-path earlier', d: `M0 ${y}H${x}` }),
      ...earlier,
      ...now.enabled.map((one, i) => edge(x + RADIUS, y, start, rowAt(i), one)),
      configuration(now, x, y, 1.2),
      s('text', { class: 'flp-here', x, y: y + 40, text: now.decided === null ? 'now' : 'decided' }),
    ),
    ...now.enabled.map((one, i) => choice(one, now, { start, end, y: rowAt(i), row }, take)),
  );
}

/** Explains the signs. */
export function legend() {
  const item = (/** @type {Outlook['mark']} */ mark, /** @type {number[]} */ found, text = '') => {
    const sign = configuration({ mark, found, decided: null, searched: null }, 0, 0, 1);
    return h('li', {}, s('svg', { viewBox: '-24 -15 48 30', 'aria-hidden': 'true' }, sign), text);
  };
  return h(
    'ul',
    { class: 'flp-legend' },
    item('bivalent', [0, 1], '0 or 1 possible'),
    item('zero', [0], 'only 0 possible'),
  );
}

/** Describes the possible decisions, with the evidence for an impossible one. @param {Outlook} outlook */
export function possible({ decided, mark, found, searched }) {
  if (decided !== null) return `${decided} is decided`;
  if (mark === 'bivalent') return '0 or 1';
  if (mark === 'unknown') return `unknown after ${searched} configurations`;
  if (searched === null) return `only ${found[0]}: a majority has accepted it`;
  return `only ${found[0]}: searched all ${searched} configurations`;
}

/**
 * A configuration of the path, with the step that was taken and those that were not.
 * @param {View} view @param {string} step @param {{x:number, y:number, stride:number}} place
 */
function visited(view, step, { x, y, stride }) {
  const others = view.enabled.filter((one) => one.step !== step),
    gap = Math.min(26, (y - 66) / Math.max(1, Math.ceil(others.length / 2) - 1)),
    { route, name } = wordsOf(view.enabled.find((one) => one.step === step)?.what ?? ''),
    middle = x + stride / 2 - 2;
  const neighbours = others.flatMap((one, i) => {
    const at = y + (i % 2 ? 1 : -1) * (54 + Math.floor(i / 2) * gap),
      d = `M${x} ${y}Q${x} ${at} ${middle - 10} ${at}`;
    return [s('path', { class: 'flp-edge', d }), configuration(one, middle, at, 0.8)];
  });
  return s(
    'g',
    { class: 'flp-visited' },
    s('g', { class: 'flp-untaken' }, ...neighbours),
    s('path', { class: 'flp-path', d: `M${x} ${y}h${stride}` }),
    s('text', { class: 'flp-taken', x: middle, y: y - 18, text: route }),
    s('text', { class: 'flp-taken', x: middle, y: y + 27, text: name }),
    configuration(view, x, y, 1),
  );
}

/** @param {number} x1 @param {number} y1 @param {number} x2 @param {number} y2 @param {Outlook} to */
function edge(x1, y1, x2, y2, { mark }) {
  const middle = (x1 + x2) / 2;
  return s('path', {
    class: `flp-edge ${mark}`,
    d: `M${x1} ${y1}C${middle} ${y1} ${middle} ${y2} ${x2} ${y2}`,
  });
}

/**
 * A possible step, and the configuration that it leads to.
 * @param {Choice} one @param {Outlook} now @param {{start:number, end:number, y:number, row:number}} place
 * @param {(step:string) => void} take
 */
function choice(one, now, { start, end, y, row }, take) {
  const { step, mark, what } = one,
    { route, name, content } = wordsOf(what);
  const onkeydown = (/** @type {KeyboardEvent} */ e) => {
    if (e.key !== 'Enter' && e.key !== ' ') return;
    e.preventDefault();
    take(step);
  };
  const button = { role: 'button', tabindex: 0, onkeydown },
    data = { 'data-step': step, 'data-mark': mark };
  return s(
    'g',
    { key: step, class: 'flp-choice', ...button, ...data, onclick: () => take(step) },
    s('rect', { x: start - 6, y: y - row / 2, width: end + RADIUS + 10 - start, height: row, rx: 8 }),
    s('path', { class: `flp-edge ${mark}`, d: `M${start} ${y}H${end - RADIUS - 2}m-7 -4l7 4l-7 4` }),
    s('text', { x: start, y: y - 4 }, `${route} `, s('tspan', { text: name }), ` ${content}`),
    mark !== 'bivalent' &&
      possible(one) !== possible(now) &&
      s('text', { class: 'flp-bound', x: start, y: y + 13, text: possible(one) }),
    configuration(one, end, y, 1),
  );
}

/**
 * A configuration has one half for each decision. A half is filled if a schedule reaches that decision.
 * @param {Outlook} outlook @param {number} x @param {number} y @param {number} scale
 */
function configuration(outlook, x, y, scale) {
  const { mark, found } = outlook;
  const halves = [0, 1].map((value) => {
    const side = value ? 1 : -1,
      isFound = found.includes(value);
    return s(
      'g',
      { class: `flp-half ${isFound ? `value-${value}` : 'empty'}` },
      s('path', { d: `M0 -13h${9 * side}a13 13 0 0 ${value} 0 26H0Z` }),
      s('text', { x: 10 * side, y: 5, text: isFound ? value : mark === 'unknown' ? '?' : '' }),
    );
  });
  return s(
    'g',
    { transform: `translate(${x} ${y}) scale(${scale})` },
    s('title', { text: possible(outlook) }),
    ...halves,
  );
}

/** Splits the description of a step, such as `n1 → n3  Accept (ballot 1.n1, 0)`. @param {string} what */
function wordsOf(what) {
  const [, route, name, detail] = /^(\S+ → \S+)\s+(\w+) \((.*)\)$/.exec(what) ?? [];
  if (!route) return { route: what.split(' ')[0], name: 'times out', content: 'and retries' };
  const content = detail
    .replace(/^ballot (\S+), (\d)$/, '$2 in $1')
    .replace(/^ballot |, nothing accepted/g, '')
    .replace('promised', 'by')
    .replace(/accepted (\d) under.*/, 'has $1');
  return { route, name, content };
}
