/** The demo as the server of this page, in place of `host.js`. It adds faults and example data. */

import { h } from './dom.js';
import { addExamples, transfer } from './examples.js';
import { state } from './state.js';
import { badge, button, link, muted, row, toast } from './widgets.js';

/** @typedef {{name:string, pid:number|null, stopped:boolean, client:string}} Process */

/** @type {{nodes:Process[], cuts:[string, string][]}} */
let demo = { nodes: [], cuts: [] };
/** The member whose console this is. */
let current = '';

/** @param {Process} process */
const isAwake = ({ pid, stopped }) => !!pid && !stopped;

/** @type {import('./host.js').Host} */
export const host = {
  base: () => `/api/live/members/${current}`,
  endpoint: () => demo.nodes.map(({ client }) => client).join(),

  async load() {
    const response = await fetch('/api/live/members').catch(() => {
      throw new Error('The demo has ended. Start it again with `synod demo`.');
    });
    demo = await response.json();
    const awake = demo.nodes.filter(isAwake);
    current = (awake.find(({ name }) => name === current) ?? awake[0] ?? demo.nodes[0]).name;
  },

  bar() {
    const choice = (/** @type {Process} */ process) =>
      button(
        process.name,
        () => {
          current = process.name;
          state.refresh();
        },
        { 'aria-pressed': String(process.name === current), disabled: !isAwake(process) },
      );
    return h(
      'section',
      { class: 'demo row', key: 'demo', 'aria-label': 'Demo' },
      badge('Demo', 'info'),
      muted('Console of'),
      h('div', { class: 'tabs' }, ...demo.nodes.map(choice)),
      h(
        'details',
        {},
        h('summary', {}, 'Things to try'),
        row(
          button('Add example data', () =>
            addExamples().then(() => toast('Added keys, keyspaces, locks and sagas.')),
          ),
          button('Transfer $100 to a second cluster', () =>
            act({ do: 'add-bank' }).then(transfer).then(toast),
          ),
          button('Run test clients', () =>
            act({ do: 'ask' }).then(() => toast('Three clients read and write for ten seconds.')),
          ),
          link('/#verdicts&live', 'Check their answers'),
        ),
      ),
      (demo.cuts.length > 0 || !demo.nodes.every(isAwake)) && button('End all faults', endFaults),
      link('/', 'Essay and lab'),
    );
  },

  controls(node) {
    const process = demo.nodes.find(({ name }) => name === node);
    if (!process) return;
    const control = (/** @type {string} */ text, /** @type {string} */ verb, /** @type {string} */ title) =>
      button(text, () => act({ do: verb, node }), { title, 'aria-label': `${text} ${node}` });
    const peers = demo.nodes.filter((other) => other !== process).map(({ name }) => name);
    const links = peers.map((peer) => {
      const isCut = demo.cuts.some(([from, to]) => from === node && to === peer);
      return button(`${isCut ? 'Heal' : 'Cut'} link to ${peer}`, () =>
        act({ do: isCut ? 'heal' : 'cut', node, peer }),
      );
    });
    return h(
      'div',
      { class: 'faults' },
      muted(
        process.pid
          ? `Process ${process.pid}${process.stopped ? ' is paused' : ''}`
          : 'The process has ended',
      ),
      row(
        process.pid
          ? control('Kill', 'kill', 'SIGKILL')
          : control('Start', 'start', 'With the data on its disk'),
        !!process.pid &&
          (process.stopped ? control('Resume', 'cont', 'SIGCONT') : control('Pause', 'stop', 'SIGSTOP')),
        isAwake(process) &&
          control('Flip a bit', 'flip-bit', 'Damages a file. The member finds and repairs it'),
      ),
      isAwake(process) && row(...links),
    );
  },
};

async function endFaults() {
  for (const process of demo.nodes)
    if (!isAwake(process)) await act({ do: process.pid ? 'cont' : 'start', node: process.name });
  await act({ do: 'heal' });
}

/** @param {{do:string, node?:string, peer?:string}} action */
async function act(action) {
  const response = await fetch('/api/live/act', { method: 'POST', body: JSON.stringify(action) });
  if (!response.ok) throw new Error((await response.json()).error);
  // The fault takes effect a moment after the response.
  for (const ms of [150, 700]) setTimeout(state.refresh, ms);
}
