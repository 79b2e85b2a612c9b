// @ts-check
/** Playing and seeking. The address follows the current moment. */

import { compareAddress, simAddress } from '../data/script.js';
import { FORMAT } from '../data/trace.js';
import { calm } from '../shell/dom.js';
import { announce } from '../shell/notices.js';
import { replaceAddress } from '../shell/past.js';
import { carried, state } from './state.js';

/** Length of a step in the comparison. */
const LOCKSTEP_STEP_NS = 5e6;
/** Interval between the steps of a playing run with reduced motion, in milliseconds. */
const CALM_STEP_MS = 500;
/** Delay after which the address contains the current moment, in milliseconds. */
const ADDRESS_MS = 400;

/** @param {number|null} [stopAt] */
export function play(stopAt = null) {
  if (!state.trace) return;
  if (state.t >= state.trace.until) seek(state.trace.start);
  state.stopAt = stopAt;
  state.playing = true;
  state.dirty = true;
}

export function pause() {
  if (!state.playing) return;
  state.playing = false;
  state.stopAt = null;
  state.dirty = true;
  settle();
}

/** @param {number} t */
export function seek(t) {
  if (!state.trace) return;
  state.t = Math.max(state.trace.start, Math.min(state.trace.until, t));
  state.dirty = true;
  state.trace.ensure(state.t, state.t);
  settle();
}

/** @param {number} by */
export function step(by) {
  pause();
  // Several runs have too many events for single steps.
  if (state.place === 'compare') {
    seek(state.t + by * LOCKSTEP_STEP_NS);
    return;
  }
  const chunk = state.trace?.chunkAt(state.t);
  if (!chunk) return;
  const i = chunk.after(by > 0 ? state.t : state.t - 1);
  const event = by > 0 ? chunk.events[i] : chunk.events[i - 1];
  seek(event ? event.t : by > 0 ? chunk.to : chunk.from - 1);
}

/** @param {number} by */
export function jump(by) {
  const marks = state.trace?.header.marks ?? [];
  const mark =
    by > 0
      ? marks.find((/** @type {any} */ m) => m.t > state.t + 1e6)
      : marks.findLast((/** @type {any} */ m) => m.t < state.t - 1e6);
  pause();
  if (mark) {
    seek(mark.t);
    announce(mark.label);
  } else seek(by > 0 ? state.trace.until : state.trace.start);
}

export function toEnd() {
  pause();
  seek(state.trace.until);
}

/** Plays, and draws every frame in which something has changed. @param {() => void} draw */
export function keepDrawing(draw) {
  let last = 0,
    loop = 0;
  const frame = (/** @type {number} */ now) => {
    const passed = Math.min(100, now - last);
    last = now;
    if (state.trace) {
      if (state.playing) advance(now, passed);
      if (state.dirty) {
        state.dirty = false;
        draw();
      }
    }
    loop = requestAnimationFrame(frame);
  };
  document.addEventListener('visibilitychange', () => {
    cancelAnimationFrame(loop);
    if (!document.hidden) loop = requestAnimationFrame(frame);
  });
  loop = requestAnimationFrame(frame);
}

let lastCalm = 0;
/** Plays on. @param {number} now @param {number} passed since the last frame, in milliseconds */
function advance(now, passed) {
  let by = passed;
  if (calm()) {
    if (now - lastCalm < CALM_STEP_MS) return;
    by = CALM_STEP_MS;
    lastCalm = now;
  }
  const before = state.t,
    until = Math.min(state.stopAt ?? Infinity, state.trace.until);
  // Wait until this part of the run has arrived.
  if (!state.trace.chunkAt(Math.min(before + 1, until))) {
    state.trace.ensure(before, before + 1);
    return;
  }
  state.t = Math.min(until, before + (by / 1000) * state.speed);
  state.dirty = true;
  for (const mark of state.trace.header.marks) if (mark.t > before && mark.t <= state.t) announce(mark.label);
  if (state.t >= until) pause();
  state.trace.ensure(state.t, Math.min(until, state.t + 2 * state.speed));
}

let settling = 0;
/** Puts the current moment into the address, after a short delay. */
export function settle() {
  clearTimeout(settling);
  settling = window.setTimeout(settleNow, ADDRESS_MS);
}

/** Puts it there at once. */
export function settleNow() {
  clearTimeout(settling);
  // Until its run has arrived, a change has an address of its own.
  if (!state.trace || state.wanted !== null) return;
  const { script, hash } = state.trace.header,
    { t, fault } = state;
  if (state.place === 'compare') {
    const protocols = state.trace.runs.map((/** @type {{id:string}} */ run) => run.id);
    replaceAddress(compareAddress({ script, protocols, t }));
  }
  if (state.place === 'sim' && !carried)
    replaceAddress(simAddress({ script, hash, version: FORMAT, t, fault }));
}

/** Cancels the delayed change of the address, because it now names another run. */
export function keepAddress() {
  clearTimeout(settling);
}
