// @ts-check
/** The script of the run: its timed lines as a list, and the whole text to edit. */

import { h, put, update } from '../shell/dom.js';
import { timed, withoutLine } from '../data/script.js';

const ABOUT =
  'This text determines the run: the same script always gives the same run. Each click on the cluster ' +
  'adds a line.';

export class ScriptPanel {
  /** @param {HTMLElement} panel @param {{run:(text:string)=>void, seek:(t:number)=>void}} callbacks */
  constructor(panel, callbacks) {
    this.callbacks = callbacks;
    this.list = h('ol', { class: 'timed' });
    const run = () => callbacks.run(this.text.value);
    this.text = h('textarea', {
      id: 'script',
      spellcheck: 'false',
      autocapitalize: 'off',
      autocomplete: 'off',
      'aria-label': 'Script',
      'aria-describedby': 'script-error',
      rows: 16,
      onkeydown: (/** @type {KeyboardEvent} */ e) => {
        if (e.key !== 'Enter' || !(e.ctrlKey || e.metaKey)) return;
        e.preventDefault();
        run();
      },
    });
    this.error = h('p', { id: 'script-error', class: 'warning', role: 'alert', hidden: true });
    const button = { class: 'primary', id: 'run-script', text: 'Run', title: 'Run this script (Ctrl+Enter)' };
    panel.append(
      h('p', { class: 'quiet-text', text: ABOUT }),
      h('h3', { text: 'Faults and requests' }),
      this.list,
      h('h3', { text: 'Script' }),
      this.text,
      this.error,
      h('div', { class: 'row' }, h('button', { type: 'button', ...button, onclick: run })),
    );
  }

  /** @param {string} script @param {{message:string, line:number}|null} error */
  show(script, error) {
    if (this.text.value !== script) this.text.value = script;
    this.error.hidden = !error;
    put(this.error, { text: error ? `${error.line ? `Line ${error.line}: ` : ''}${error.message}` : '' });
    if (error) {
      if (error.line) this.#point(error.line);
      return;
    }
    const lines = timed(script).map((line) => this.#line(script, line)),
      none = h('li', { class: 'quiet-text', key: 'none', text: 'There are none yet.' });
    update(this.list, ...(lines.length ? lines : [none]));
  }

  /** @param {string} script @param {{number:number, t:number, time:string, what:string}} line */
  #line(script, { number, t, time, what }) {
    const seek = { text: time, title: 'Go to this moment', onclick: () => this.callbacks.seek(t) },
      remove = { title: `Remove: ${what}`, 'aria-label': `Remove: at ${time} ${what}`, text: '×' };
    return h(
      'li',
      { key: `${time} ${what}` },
      h('button', { type: 'button', class: 'at', ...seek }),
      h('span', { text: what }),
      h('button', {
        type: 'button',
        class: 'remove',
        ...remove,
        onclick: () => this.callbacks.run(withoutLine(script, number)),
      }),
    );
  }

  /** Selects a line. @param {number} line */
  #point(line) {
    const lines = this.text.value.split('\n'),
      start = lines.slice(0, line - 1).join('\n').length + (line > 1 ? 1 : 0);
    this.text.focus();
    this.text.setSelectionRange(start, start + (lines[line - 1]?.length ?? 0));
  }
}
