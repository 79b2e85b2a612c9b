// @ts-check
/**
 * Undo and redo, on the browser's history. Each entry has a number and says whether a change in its view
 * created it. Only such entries are undone, so that undo never leaves the view.
 */

/** For each entry, by number: true if a change created it. @type {Map<number, boolean>} */
const changes = new Map();
/** Number of the current entry. */
let current = -1;
let moved = () => {};

/** Adds an entry for a change. @param {string} address */
export function pushAddress(address) {
  const state = entry(true);
  history.pushState(state, '', address);
  moved();
}

/** Changes the address of the current entry. @param {string} address */
export function replaceAddress(address) {
  history.replaceState(history.state, '', address);
}

/** Numbers the current entry if it is new: a link, or the first page. Call it after each navigation. */
export function arrive() {
  if (history.state) current = Number(history.state.at);
  else history.replaceState(entry(false), '');
  moved();
}

/** Creates the state of the next entry. Later ones no longer exist. @param {boolean} change */
function entry(change) {
  current += 1;
  for (const later of [...changes.keys()]) if (later >= current) changes.delete(later);
  changes.set(current, change);
  return { at: current, change };
}

export function canUndo() {
  return history.state?.change === true;
}

export function canRedo() {
  return changes.get(current + 1) === true;
}

export function undo() {
  if (canUndo()) history.back();
}

export function redo() {
  if (canRedo()) history.forward();
}

/** Calls a function after each change of what can be undone. @param {() => void} changed */
export function onPast(changed) {
  moved = changed;
}
