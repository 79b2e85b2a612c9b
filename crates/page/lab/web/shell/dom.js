// @ts-check
/** Functions that create and change elements. */

const SVG = 'http://www.w3.org/2000/svg';

/** @typedef {Record<string, any>} Attributes */
/** @typedef {Node|string|null|undefined|false} Child */

/** Attributes and listeners that each element was given last. @type {WeakMap<Element, Attributes>} */
const given = new WeakMap();

/**
 * Creates an HTML element. Attributes that start with `on` are listeners, `text` is the element's text, and
 * `key` identifies it for `update`.
 * @param {string} tag @param {Attributes} [attributes] @param {Child[]} children @returns {any}
 */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/**
 * Creates an SVG element. @param {string} tag @param {Attributes} [attributes] @param {Child[]} children
 * @returns {any}
 */
export function s(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

/** @param {Element} el @param {Attributes} attributes @param {Child[]} children */
function fill(el, attributes, children) {
  put(el, attributes);
  for (const child of children) if (child) el.append(child);
  return el;
}

/**
 * Sets the attributes that differ from those set last; an absent value removes one. @param {Element} el
 * @param {Attributes} attributes
 */
export function put(el, attributes) {
  const last = given.get(el) ?? {};
  given.set(el, last);
  for (const name in attributes) {
    const value = attributes[name];
    if (last[name] === value) continue;
    last[name] = value;
    if (name === 'text') el.textContent = value ?? '';
    else if (name.startsWith('on')) el.addEventListener(name.slice(2), listen);
    else if (name !== 'key') set(el, name, value);
  }
}

/** Calls the listener that the element was given last. @param {Event} e */
function listen(e) {
  given.get(/** @type {Element} */ (e.currentTarget))?.[`on${e.type}`]?.(e);
}

/** @param {Element} el @param {string} name @param {any} value */
function set(el, name, value) {
  if (value === null || value === undefined || value === false) el.removeAttribute(name);
  else el.setAttribute(name, value === true ? '' : String(value));
  // After input by the user, these attributes no longer change what the element shows.
  if (el instanceof HTMLInputElement && name === 'value') el.value = value ?? '';
  if (el instanceof HTMLInputElement && name === 'checked') el.checked = !!value;
  if (el instanceof HTMLOptionElement && name === 'selected') el.selected = !!value;
}

/**
 * Replaces an element's children. An old child with the tag and `key` of a new one stays in the document and
 * takes over the new one's attributes, listeners and children. Focus, scroll positions and clicks in progress
 * survive. An element that other code refers to needs a `key` of its own, so that no other takes its place.
 * @param {Element} box @param {Child[]} children
 */
export function update(box, ...children) {
  const wanted = /** @type {(Node|string)[]} */ (children.filter(Boolean)).map((child) =>
    typeof child === 'string' ? document.createTextNode(child) : child,
  );
  const old = new Set(box.childNodes),
    reused = new Set(wanted);
  const nodes = wanted.map((node) => {
    const stays = old.has(/** @type {ChildNode} */ (node))
      ? node
      : ([...old].find((one) => !reused.has(one) && isSame(one, node)) ?? node);
    old.delete(/** @type {ChildNode} */ (stays));
    if (stays !== node) become(stays, node);
    return stays;
  });
  const focused = [...box.childNodes].findIndex(
    (node) => old.has(node) && node.contains(document.activeElement),
  );
  for (const node of old) node.remove();
  let place = box.firstChild;
  for (const node of nodes)
    if (node === place) place = place.nextSibling;
    else box.insertBefore(node, place);
  if (focused >= 0) refocus(box, focused);
}

const FOCUSABLE = ':is(a[href], button, input, select, textarea, [tabindex]):not(:disabled)';

/**
 * Moves the focus from a removed child to what has taken its place. @param {Element} box
 * @param {number} index
 */
function refocus(box, index) {
  const next = [...box.children].slice(index).flatMap((el) => [el, ...el.querySelectorAll(FOCUSABLE)]);
  const el = next.find((el) => el.matches(FOCUSABLE)) ?? box.querySelector(FOCUSABLE);
  /** @type {HTMLElement|null} */ (el)?.focus({ preventScroll: true });
}

/** @param {Node} a @param {Node} b */
function isSame(a, b) {
  const key = (/** @type {Node} */ node) => given.get(/** @type {Element} */ (node))?.key;
  return a.nodeName === b.nodeName && key(a) === key(b);
}

/** @param {Node} old @param {Node} node */
function become(old, node) {
  if (!(old instanceof Element && node instanceof Element)) {
    if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
    return;
  }
  const next = given.get(node) ?? {};
  const absent = Object.keys(given.get(old) ?? {}).filter((name) => !(name in next));
  put(old, { ...Object.fromEntries(absent.map((name) => [name, undefined])), ...next });
  if (next.text === undefined) update(old, ...node.childNodes);
}

/**
 * Creates children for items, and keeps each for as long as `says` returns the same text for its item.
 * @template T @param {any} box @param {T[]} items @param {(item:T) => string} says
 * @param {(item:T) => any} make
 */
export function keep(box, items, says, make) {
  const wanted = new Set(items.map(says)),
    old = new Map();
  for (const el of [...box.childNodes])
    if (wanted.has(el.keptAs)) old.set(el.keptAs, el);
    else el.remove();
  let at = box.firstChild;
  for (const item of items) {
    const as = says(item),
      el = old.get(as) ?? make(item);
    el.keptAs = as;
    if (el === at) at = at.nextSibling;
    else box.insertBefore(el, at);
  }
}

/** @param {string} id @returns {any} */
export function byId(id) {
  return document.getElementById(id);
}

/** True if the user prefers reduced motion. */
export function calm() {
  return matchMedia('(prefers-reduced-motion: reduce)').matches;
}

/**
 * Calls a function whenever the screen's pixel density changes, for example by zooming.
 * @param {() => void} changed
 */
export function onDensity(changed) {
  const query = matchMedia(`(resolution: ${devicePixelRatio}dppx)`);
  const listener = () => {
    onDensity(changed);
    changed();
  };
  query.addEventListener('change', listener, { once: true });
}

/**
 * Calls `draw` whenever an element has a new width, unless it is hidden or empty.
 * @param {HTMLElement} box
 * @param {() => void} draw
 */
export function onWidth(box, draw) {
  let width = 0;
  new ResizeObserver(() => {
    if (!box.firstChild || box.hidden || box.clientWidth === width) return;
    width = box.clientWidth;
    draw();
  }).observe(box);
}

/** Returns colours of the current theme. @param {string[]} names */
export function palette(names) {
  const style = getComputedStyle(document.documentElement);
  /** @type {Record<string,string>} */ const found = {};
  for (const name of names) found[name] = style.getPropertyValue(`--${name}`).trim();
  return found;
}
