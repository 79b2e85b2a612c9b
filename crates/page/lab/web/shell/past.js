// @ts-check
/**
 * Undo and redo. Each entry of the browser's history has the addresses before and after its own change, so
 * they survive a reload, and a link to another view can take them along.
 */

/** @typedef {{past:string[], future:string[]}} Changes */

/** Maximum number of changes that can be undone. The oldest is forgotten first. */
const PAST_MAX = 100;

/** Links that continue earlier work. @type {Map<Element, {address:string, earlier:Changes}>} */
const continuing = new Map();
let listener = { changed() {}, undone() {} };

/** @returns {Changes} */
function changes() {
  return { past: history.state?.past ?? [], future: history.state?.future ?? [] };
}

/** Adds an entry for a change. @param {string} address */
export function pushAddress(address) {
  history.pushState({ past: [...changes().past, location.hash].slice(-PAST_MAX), future: [] }, '', address);
  listener.changed();
}

/** Changes the address of the current entry. @param {string} address */
export function replaceAddress(address) {
  history.replaceState(history.state, '', address);
  listener.changed();
}

/**
 * Lets a link lead to an address at which the current changes can still be undone.
 * @param {HTMLAnchorElement} link @param {string} address
 */
export function continueAt(link, address) {
  link.href = address;
  continuing.set(link, { address: link.hash, earlier: changes() });
}

/** Gives a new entry the changes of the link that led to it. Call it after each navigation. */
export function arrive() {
  const link = [...continuing.values()].find(({ address }) => address === location.hash);
  if (!history.state) history.replaceState(link?.earlier ?? changes(), '');
  listener.changed();
}

export function canUndo() {
  return changes().past.length > 0;
}

export function canRedo() {
  return changes().future.length > 0;
}

export function undo() {
  const { past, future } = changes();
  restore(past.at(-1), { past: past.slice(0, -1), future: [location.hash, ...future] });
}

export function redo() {
  const { past, future } = changes();
  restore(future.at(0), { past: [...past, location.hash], future: future.slice(1) });
}

/** @param {string|undefined} address @param {Changes} rest */
function restore(address, rest) {
  if (address === undefined) return;
  history.replaceState(rest, '', address);
  listener.changed();
  listener.undone();
}

/**
 * Calls `changed` whenever the address changes, and `undone` when undo or redo has replaced it.
 * @param {typeof listener} functions
 */
export function onPast(functions) {
  listener = functions;
}
