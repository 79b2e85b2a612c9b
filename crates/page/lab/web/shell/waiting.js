// @ts-check
/** Progress of a simulation that takes long, with a button that cancels it. */

import { h, put } from './dom.js';

/** Simulations that end within this time show no progress. */
const QUIET_MS = 700;

export class Waiting {
  /** @param {() => void} cancelled called after the user has cancelled */
  constructor(cancelled) {
    this.share = h('progress', { max: 1, 'aria-label': 'Progress of the simulation' });
    this.text = h('span');
    const onclick = () => {
      this.stop();
      cancelled();
    };
    const cancel = h('button', { type: 'button', class: 'soft', text: 'Cancel', onclick });
    this.box = h(
      'div',
      { class: 'waiting-run', role: 'status', hidden: true },
      this.text,
      this.share,
      cancel,
    );
    document.body.append(this.box);
    this.control = new AbortController();
    this.timer = 0;
  }

  /** Cancels the previous simulation. Returns the options of `Trace.run` for the next one. */
  begin() {
    this.stop();
    const control = (this.control = new AbortController());
    this.timer = window.setTimeout(() => {
      this.box.hidden = false;
    }, QUIET_MS);
    this.progress(0);
    const progress = (/** @type {number} */ share) => {
      if (this.control === control) this.progress(share);
    };
    return { signal: control.signal, progress, end: () => this.control === control && this.hide() };
  }

  /** @param {number} share of the simulated time */
  progress(share) {
    put(this.share, { value: share });
    put(this.text, { text: `Simulating, ${Math.round(100 * share)}%` });
  }

  stop() {
    this.control.abort();
    this.hide();
  }

  hide() {
    clearTimeout(this.timer);
    this.box.hidden = true;
  }
}
