// @ts-check
/** Fields that change an operation of a history. */

import { exactly } from '../data/histories.js';
import { h } from '../shell/dom.js';

/**
 * @typedef {import('../data/histories.js').Held} Held
 * @typedef {import('../data/histories.js').Operation} Operation
 */

/** Duration of an operation that had no end. */
export const USUAL_NS = 5e8;
/** Outcomes of an operation, as the form shows them. */
const OUTCOMES = { ok: 'ok', fail: 'failed', unknown: 'unknown' };
const FIELDS = /** @type {Record<string, string[]>} */ ({
  kv: ['get', 'put', 'delete', 'cas'],
  register: ['read', 'write', 'cas'],
});

/**
 * Returns the fields of an operation.
 * @param {Operation} o @param {Held} held
 * @param {(change:(o:Operation) => void) => void} done called with each change
 */
export function fieldsOf(o, held, done) {
  /** Sets a field of the operation. */
  const set = (/** @type {Partial<Operation>} */ fields) => done((one) => Object.assign(one, fields));
  // In a history of numbers, the text "3" would be a value that nobody has written.
  const hasNumbers = held.operations.some(
    ({ value }) => typeof value !== 'string' && /^-?\d/.test(json(value)),
  );
  const parse = (/** @type {string} */ text) => valueOf(text, hasNumbers);
  const key = (/** @type {string} */ name) => `${o.id} ${name}`,
    clients = [...new Set(held.operations.map((one) => one.client))],
    kinds = FIELDS[held.header.object ?? ''] ?? [o.op],
    fields = [pick(key, 'Client', clients, o.client, (client) => set({ client }))];
  if (kinds.length > 1)
    fields.push(pick(key, 'Operation', kinds, o.op, (op) => done((one) => retype(one, op))));
  if (typeof o.key === 'string') fields.push(text(key, 'Key', o.key, (value) => set({ key: value || 'x' })));
  if (o.op === 'cas')
    fields.push(text(key, 'Expects', json(o.expect), (value) => set({ expect: parse(value) })));
  if (o.value !== null && o.value !== undefined)
    fields.push(text(key, 'Value', json(o.value), (value) => set({ value: parse(value) ?? '0' })));
  if (o.outcome === 'ok' && o.answered)
    fields.push(text(key, 'Answer', json(o.answer), (value) => set({ answer: parse(value) }), 'no value'));
  const outcome = (/** @type {string} */ name) => {
    const [chosen] = Object.entries(OUTCOMES).find(([, text]) => text === name) ?? ['ok'];
    set({ outcome: /** @type {Operation['outcome']} */ (chosen), end: o.end ?? o.start + USUAL_NS });
  };
  fields.push(pick(key, 'Outcome', Object.values(OUTCOMES), OUTCOMES[o.outcome], outcome));
  return fields;
}

/** Changes the kind of an operation, and its fields accordingly. @param {Operation} o @param {string} op */
function retype(o, op) {
  const reads = op === 'get' || op === 'read';
  o.op = op;
  o.value = reads || op === 'delete' ? null : (o.value ?? o.answer ?? '1');
  o.expect = op === 'cas' ? (o.expect ?? null) : null;
  o.answered = reads || op === 'cas';
  o.answer = op === 'cas' ? true : reads ? (o.answer ?? null) : null;
}

/** Formats a value for a text field. @param {any} value */
function json(value) {
  if (value === null || value === undefined) return '';
  return typeof value === 'string' ? value : JSON.stringify(value);
}

/**
 * Parses a text field: empty is null; `true`, `false`, lists and objects are JSON; everything else is text.
 * @param {string} text @param {boolean} hasNumbers true if numbers are JSON too
 */
function valueOf(text, hasNumbers) {
  const plain = text.trim();
  if (plain === '') return null;
  if (!hasNumbers && !/^(true|false|\[.*|\{.*)$/s.test(plain)) return plain;
  try {
    return JSON.parse(plain, exactly);
  } catch {
    return plain;
  }
}

/** @typedef {(name:string) => string} KeyOf the key of a field, for each operation */

/**
 * @param {KeyOf} key @param {string} label @param {string[]} options @param {string} value
 * @param {(value:string) => void} change
 */
function pick(key, label, options, value, change) {
  const onchange = (/** @type {any} */ e) => change(e.target.value),
    items = options.map((text) => h('option', { value: text, text, selected: text === value }));
  return h(
    'label',
    { class: 'field', key: key(label) },
    h('span', { text: label }),
    h('select', { onchange }, ...items),
  );
}

/**
 * @param {KeyOf} key @param {string} label @param {string} value @param {(value:string) => void} change
 * @param {string} [placeholder]
 */
function text(key, label, value, change, placeholder) {
  const onchange = (/** @type {any} */ e) => change(e.target.value),
    input = h('input', { type: 'text', value, placeholder, 'data-field': label.toLowerCase(), onchange });
  return h('label', { class: 'field', key: key(label) }, h('span', { text: label }), input);
}
