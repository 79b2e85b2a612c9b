/** Values as text, JSON or hexadecimal digits, and the differences between two of them. */

import { decoded, hex } from '../bytes.js';
import { h } from '../dom.js';
import { count } from '../format.js';

/** Maximum number of characters that are shown of a value or of a difference. */
const SHOWN_MAX = 64_000;
/** Maximum number of pairs of lines that are compared. Beyond it, all lines between count as changed. */
const COMPARISONS_MAX = 1_000_000;
/** Maximum depth of indentation. */
const DEPTH_MAX = 20;
/** Number of unchanged lines around a change. */
const CONTEXT = 2;

/** Returns the formats in which a value can be shown, the best one first. @param {string} bytes */
export function formatsOf(bytes) {
  const text = decoded(bytes);
  if (text === null || /[\0-\x08\x0e-\x1f]/.test(text)) return ['Hex'];
  try {
    if (typeof JSON.parse(text) === 'object') return ['JSON', 'Text', 'Hex'];
  } catch {
    // It is other text.
  }
  return ['Text', 'Hex'];
}

/** @param {string} bytes @param {string} format */
export function rendered(bytes, format) {
  if (format !== 'Hex') return format === 'JSON' ? indented(decoded(bytes) ?? '') : (decoded(bytes) ?? '');
  const line = (/** @type {string} */ part, /** @type {number} */ i) =>
    `${(8 * i).toString(16).padStart(4, '0')} ${hex(part, ' ').padEnd(24)}  ${part.replace(/[^ -~]/g, '·')}`;
  return (bytes.match(/[^]{1,8}/g) ?? []).map(line).join('\n');
}

/** @param {string} bytes @param {string} format */
export function valueBox(bytes, format) {
  const text = rendered(format === 'Hex' ? bytes.slice(0, SHOWN_MAX) : bytes, format);
  return h(
    'pre',
    { class: 'value', tabindex: 0 },
    text.slice(0, SHOWN_MAX) || h('em', {}, 'empty'),
    text.length > SHOWN_MAX && h('em', {}, '\n… Download the value to see all of it.'),
  );
}

/** Indents valid JSON. Parsing it would round large numbers, and reorder fields. @param {string} text */
function indented(text) {
  let depth = 0;
  const line = () => `\n${'  '.repeat(Math.min(depth, DEPTH_MAX))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') depth++;
    if (token === '}' || token === ']') {
      depth--;
      return line() + token;
    }
    return '{[,'.includes(token) ? token + line() : token === ':' ? ': ' : token.trim();
  });
}

/**
 * Returns the changed lines with some context, each after `+`, `-` or a space.
 * @param {string[]} before @param {string[]} after
 */
export function difference(before, after) {
  const formats = [...before, ...after].map(formatsOf);
  // If only white space has changed, JSON shows no difference.
  for (const format of ['JSON', 'Text', 'Hex'].filter((format) =>
    formats.every((all) => all.includes(format)),
  )) {
    const [a, b] = [before, after].map((values) =>
      values.flatMap((value) => rendered(value, format).split('\n')),
    );
    const lines = compared(a, b);
    const isShown = lines.map((_, i) =>
      lines.slice(Math.max(0, i - CONTEXT), i + CONTEXT + 1).some((line) => line[0] !== ' '),
    );
    if (isShown.includes(true))
      return lines.flatMap((line, i) => (isShown[i] ? [line] : (isShown[i - 1] ?? true) ? ['…'] : []));
  }
  return ['The value is the same.'];
}

/** @param {string[]} lines */
export function differenceBox(lines) {
  let length = 0;
  const shown = lines.filter((line, i) => (length += line.length + 100) < SHOWN_MAX || i < 2);
  const tag = (/** @type {string} */ line) => ({ '+': 'ins', '-': 'del' })[line[0]] ?? 'span';
  return h(
    'pre',
    { class: 'difference', tabindex: 0 },
    ...shown.map((line) => h(tag(line), {}, line.slice(0, SHOWN_MAX))),
    shown.length < lines.length && h('em', {}, `… ${count(lines.length - shown.length, 'more line')}`),
  );
}

/** Compares lines by their longest common subsequence. @param {string[]} a @param {string[]} b */
function compared(a, b) {
  let [start, endA, endB] = [0, a.length, b.length];
  while (start < endA && a[start] === b[start]) start++;
  while (endA > start && endB > start && a[endA - 1] === b[endB - 1]) [endA, endB] = [endA - 1, endB - 1];
  const width = endB - start + 1;
  const cell = (/** @type {number} */ i, /** @type {number} */ j) => (i - start) * width + j - start;
  const lengths = cell(endA, endB) < COMPARISONS_MAX ? new Uint16Array(cell(endA, endB) + 1) : null;
  for (let i = endA - 1; lengths && i >= start; i--)
    for (let j = endB - 1; j >= start; j--)
      lengths[cell(i, j)] =
        a[i] === b[j]
          ? lengths[cell(i + 1, j + 1)] + 1
          : Math.max(lengths[cell(i + 1, j)], lengths[cell(i, j + 1)]);
  const lines = a.slice(0, start).map((line) => `  ${line}`);
  for (let i = start, j = start; i < endA || j < endB;) {
    if (i < endA && j < endB && a[i] === b[j]) {
      lines.push(`  ${a[i++]}`);
      j++;
    } else if (j === endB || (i < endA && (!lengths || lengths[cell(i + 1, j)] >= lengths[cell(i, j + 1)])))
      lines.push(`- ${a[i++]}`);
    else lines.push(`+ ${b[j++]}`);
  }
  return lines.concat(a.slice(endA).map((line) => `  ${line}`));
}
