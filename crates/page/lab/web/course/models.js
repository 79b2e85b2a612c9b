// @ts-check
/** The consistency models as nested sets: what each needs, and what it survives. */

import { request } from '../data/request.js';
import { h, update } from '../shell/dom.js';

/**
 * @typedef {import('./run.js').Callbacks} Callbacks
 * @typedef {import('../cap/sums.js').Recording} Recording
 */

const MODELS = [
  {
    id: 'linearizable',
    short: 'Real time counts.',
    needs: 'A majority must answer before a read or a write is done.',
    survives: 'A minority of the nodes may crash or be cut off. Clients on the small side get no answers.',
    example: 'one-copy',
  },
  {
    id: 'sequential',
    short: 'One order for all.',
    needs: 'A majority must confirm each write. Reads are local.',
    survives: 'On the small side of a partition clients still read, but cannot write.',
    example: 'late',
  },
  {
    id: 'causal',
    short: 'No effect before its cause.',
    needs: 'Each update carries a list of the updates that it depends on. Nobody waits for a majority.',
    survives: 'Every node reads and writes alone during any partition.',
    example: 'reply',
  },
  {
    id: 'eventual',
    short: 'Copies converge.',
    needs: 'Messages that arrive at some time.',
    survives: `Every node reads and writes alone during any partition. Readers may see an answer before its
        question.`,
    example: 'converge',
  },
];

/** The partition in which the models are measured. */
const PARTITION = { members: 3, cut_ms: 1000, delay_ms: 10, seed: 1 };

export class Models {
  /** @param {HTMLElement} box @param {Callbacks} callbacks */
  constructor(box, callbacks) {
    this.callbacks = callbacks;
    this.allowed = false;
    /** @type {Recording['cap'][]} */ this.measured = [];
    this.chosen = MODELS[0];
    this.box = h('div', { class: 'models' });
    box.replaceChildren(this.box);
  }

  async open() {
    try {
      const { recordings } = await request('/api/cap', { body: PARTITION });
      this.measured = recordings.map((/** @type {Recording} */ one) => one.cap);
      this.#draw();
    } catch (error) {
      this.callbacks.showError(/** @type {Error} */ (error).message);
    }
  }

  allow() {
    this.allowed = true;
    this.#draw();
  }

  show(model = MODELS[0]) {
    this.chosen = model;
    this.#draw();
    const writable = this.measured.filter((one) => serves(one).writes).map((one) => one.level);
    if (this.allowed) this.callbacks.done(writable, 0);
  }

  stop() {}

  lab() {
    return `#verdicts&e=${this.chosen.example}`;
  }

  #draw() {
    const { chosen } = this,
      sums = this.measured.find((one) => one.level === chosen.id);
    if (!sums) return;
    const rows = {
      Needs: chosen.needs,
      Survives: this.allowed ? chosen.survives : '?',
      Measured: `A write takes ${sums.calm.put_ms_p50.toFixed(0)} ms (median) if a message takes
        ${PARTITION.delay_ms} ms.`,
    };
    const about = Object.entries(rows).flatMap(([name, text]) => [h('dt', {}, name), h('dd', {}, text)]);
    update(
      this.box,
      MODELS.reduce((inner, model) => h('div', { class: 'model-set' }, this.#button(model), inner), null),
      h('dl', { class: 'model-about', 'aria-live': 'polite' }, ...about),
    );
  }

  /** @param {typeof MODELS[0]} model */
  #button(model) {
    const sums = this.measured.find((one) => one.level === model.id),
      served = Object.entries(sums ? serves(sums) : {}).map(([name, is]) => `${is ? '✓' : '✗'} ${name}`),
      looks = { class: 'model', 'data-model': model.id, 'aria-pressed': String(model === this.chosen) };
    return h(
      'button',
      { type: 'button', ...looks, onclick: () => this.show(model) },
      h('strong', { text: model.id }),
      h('span', { text: model.short }),
      this.allowed && h('small', {}, 'when cut off\n', h('b', { text: served.join('  ') })),
    );
  }
}

/** Returns the kinds of requests that the isolated node answered. @param {Recording['cap']} sums */
function serves({ minority: { asked, refused, reads } }) {
  return { reads: reads > 0, writes: asked - refused > reads };
}
