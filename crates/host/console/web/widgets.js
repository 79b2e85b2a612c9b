/** Elements that all views use. Text always becomes a text node, and never markup. */

import { byId, h, s } from './dom.js';

/** @typedef {import('./dom.js').Child} Child */
/** @typedef {'good'|'warning'|'bad'|'info'|'plain'} Tone */

/** No state is shown by its colour alone. */
const SIGNS = { good: '✓', warning: '!', bad: '✕', info: 'i', plain: '' };
const FOLDER = 'M2 4h6l2 2h8v10H2z';
const FILE = 'M5 2h7l3 3v13H5zM8 10h4M8 13h4';
const TOAST_MS = 6_000;
let toastTimer = 0;

/** @param {Tone} tone */
export const sign = (tone) => h('span', { class: `sign ${tone}`, 'aria-hidden': 'true' }, SIGNS[tone]);

/** @param {string} text @param {Tone} [tone] */
export const badge = (text, tone = 'plain') => h('span', { class: `badge ${tone}` }, text);

/** @param {Child[]} children */
export const muted = (...children) => h('span', { class: 'muted' }, ...children);

/** @param {Child[]} children */
export const note = (...children) => h('p', { class: 'muted' }, ...children);

/** @param {Child[]} children */
export const row = (...children) => h('div', { class: 'row' }, ...children);

/** @param {string} text */
export const code = (text) => h('code', {}, text);

/** @param {string} href @param {Child[]} children */
export const link = (href, ...children) => h('a', { href }, ...children);

/** Shows the parts of a text between backticks as code. @param {string} text */
export const prose = (text) => text.split('`').map((part, i) => (i % 2 ? code(part) : part));

/** A button. Errors of its action are shown. @param {string} text @param {() => unknown} action */
export function button(text, action, attributes = {}) {
  const onclick = () =>
    Promise.resolve()
      .then(action)
      .catch((error) => toast(error.message));
  return h('button', { type: 'button', key: text, 'data-action': text, onclick, ...attributes }, text);
}

/** @param {string} title @param {Child[]} controls */
export const heading = (title, ...controls) =>
  h('div', { class: 'heading', key: 'heading' }, h('h1', {}, title), row(...controls));

/** @param {string} title @param {Child[]} controls @param {Child[]} children */
export function card(title, controls, ...children) {
  return h(
    'section',
    { class: 'card', key: title },
    h('div', { class: 'heading' }, h('h2', {}, title), row(...controls)),
    ...children,
  );
}

/** @param {Tone} tone @param {string} title @param {Child[]} children */
export function notice(tone, title, ...children) {
  return h(
    'div',
    { class: `notice ${tone}`, key: title },
    sign(tone),
    h('div', {}, h('strong', {}, ...prose(title)), h('div', {}, ...children)),
  );
}

/** @param {string} title @param {string} advice */
export const empty = (title, advice) =>
  h('div', { class: 'empty', key: 'empty' }, h('strong', {}, title), note(...prose(advice)));

/** @param {Record<string, Child>} values those that are empty are omitted */
export function facts(values) {
  return h(
    'dl',
    { class: 'facts' },
    ...Object.entries(values).map(
      ([name, value]) => value && h('div', {}, h('dt', {}, name), h('dd', {}, value)),
    ),
  );
}

/**
 * A table. On a narrow screen, each row becomes a block.
 * @param {string[]} columns @param {{key:string, cells:Child[], class?:string}[]} rows
 */
export function table(columns, rows) {
  const line = (/** @type {typeof rows[0]} */ { cells, ...attributes }) =>
    h(
      'tr',
      { ...attributes, 'data-row': attributes.key },
      ...cells.map((cell, i) => h('td', { 'data-column': columns[i] }, cell)),
    );
  return h(
    'table',
    {},
    h(
      'thead',
      {},
      h('tr', {}, ...columns.map((name) => h('th', { scope: 'col', 'data-column': name }, name))),
    ),
    h('tbody', {}, ...rows.map(line)),
  );
}

/**
 * Links of which one is the current one.
 * @param {string} name @param {[string, string, boolean][]} choices
 */
export function tabs(name, choices) {
  return h(
    'nav',
    { class: 'tabs', 'aria-label': name, key: name },
    ...choices.map(([text, href, isCurrent]) => h('a', { href, 'aria-current': isCurrent && 'true' }, text)),
  );
}

/** @param {boolean} [isFolder] */
export const treeIcon = (isFolder) =>
  s('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, s('path', { d: isFolder ? FOLDER : FILE }));

/** A bar beside a number. @param {number} part from 0 to 1 */
export const bar = (part) => h('progress', { max: 1, value: part || 0, 'aria-hidden': 'true' });

/** @param {string} text */
export function commandBox(text) {
  const copy = () => navigator.clipboard.writeText(text).then(() => toast('The command is copied.'));
  // Without TLS, only pages of the same machine have a clipboard.
  return h('div', { class: 'command' }, code(text), navigator.clipboard && button('Copy', copy));
}

/**
 * @typedef {object} Field
 * @property {string} name
 * @property {string} label
 * @property {string} [type] that of an input, or `area`
 * @property {string} [value]
 * @property {string[]|Record<string, string>} [choices] values, or their labels
 * @property {boolean} [required]
 * @property {string} [placeholder]
 * @property {string} [pattern]
 * @property {string} [autocomplete]
 */

/** @param {Field} description */
export function field({ label, choices, value = '', type, ...rest }) {
  const attributes = { spellcheck: 'false', autocomplete: 'off', autocapitalize: 'off', ...rest };
  const pairs = Array.isArray(choices)
    ? choices.map((choice) => [choice, choice])
    : Object.entries(choices ?? {});
  const options = pairs.map(([choice, text]) =>
    h('option', { value: choice, selected: choice === value }, text),
  );
  const input = choices
    ? h('select', rest, ...options)
    : type === 'area'
      ? h('textarea', { rows: 9, ...attributes }, value)
      : h('input', { type, value, ...attributes });
  return h('label', { key: rest.name }, h('span', {}, label), input);
}

/** @param {HTMLFormElement} element */
export const valuesOf = (element) =>
  /** @type {Record<string, string>} */ (Object.fromEntries(new FormData(element)));

/**
 * @param {string} kind @param {(values:Record<string, string>) => unknown} submit
 * @param {Child[]} children
 */
export function form(kind, submit, ...children) {
  const onsubmit = (/** @type {any} */ event) => {
    event.preventDefault();
    submit(valuesOf(event.currentTarget));
  };
  return h('form', { class: kind, onsubmit }, ...children);
}

/** Links to the first and the next page. @param {string|false} first @param {string|false} next */
export function pager(first, next) {
  const to = (/** @type {string|false} */ href, /** @type {string} */ text) =>
    href && h('a', { href, class: 'button', key: text, 'data-action': text }, text);
  return (first || next) && row(to(first, 'First page'), to(next, 'Next page'));
}

/** @param {string} text */
export function toast(text) {
  byId('toast').textContent = text;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (byId('toast').textContent = ''), TOAST_MS);
}

/** Saves a file. @param {string} name @param {BlobPart[]} parts */
export function download(name, parts) {
  const href = URL.createObjectURL(new Blob(parts, { type: 'application/octet-stream' }));
  h('a', { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
