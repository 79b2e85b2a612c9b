// @ts-check
/** Keyboard shortcuts. */

import { byId } from '../shell/dom.js';
import { showHelp } from '../shell/help.js';
import { redo, undo } from '../shell/past.js';
import { carried, state } from './state.js';
import { jump, pause, play, seek, step, toEnd } from './time.js';
import { TIMELESS } from './views.js';

/**
 * `onNode` returns the keys for the selected node.
 * @typedef {{diagram:() => {from:number, to:number, zoom:(factor:number) => void},
 * select:(id:string) => void, onNode:() => Record<string, () => void>}} Callbacks
 */

/** Handles a pressed key. @param {KeyboardEvent} e @param {Callbacks} callbacks */
export function onKey(e, callbacks) {
  const target = /** @type {HTMLElement} */ (e.target);
  if (target.closest('input, textarea, select, dialog')) return;
  // On many keyboards, brackets need Alt or AltGr.
  const isBracket = e.key === '[' || e.key === ']';
  if (!isBracket && e.altKey) return;
  if (!isBracket && (e.ctrlKey || e.metaKey)) {
    if (e.key.toLowerCase() !== 'z' || carried) return;
    if (e.shiftKey) redo();
    else undo();
    e.preventDefault();
    return;
  }
  if (TIMELESS.includes(state.place)) return;
  const onButton = target.closest('button, a, summary, [role=tab]');
  if (e.key === ' ' && onButton) return;
  const diagram = callbacks.diagram(),
    span = diagram.to - diagram.from,
    nodes = state.trace?.header.nodes ?? [];
  const action = /** @type {Record<string, () => void>} */ ({
    ' ': () => (state.playing ? pause() : play()),
    ',': () => step(-1),
    '.': () => step(1),
    '[': () => jump(-1),
    ']': () => jump(1),
    ArrowLeft: () => {
      pause();
      seek(state.t - span / (e.shiftKey ? 10 : 100));
    },
    ArrowRight: () => {
      pause();
      seek(state.t + span / (e.shiftKey ? 10 : 100));
    },
    Home: () => {
      pause();
      seek(state.trace.start);
    },
    End: () => toEnd(),
    '+': () => diagram.zoom(0.7),
    '=': () => diagram.zoom(0.7),
    '-': () => diagram.zoom(1 / 0.7),
    '?': () => showHelp(byId('help')),
    ...(state.place === 'compare' ? {} : callbacks.onNode()),
  })[e.key];
  if (action) {
    action();
    e.preventDefault();
    state.dirty = true;
    return;
  }
  const number = state.place === 'compare' ? 0 : Number(e.key);
  if (number >= 1 && number <= nodes.length) {
    callbacks.select(nodes[number - 1]);
    e.preventDefault();
  }
}
