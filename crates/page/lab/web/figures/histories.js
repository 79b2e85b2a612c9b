// @ts-check
/** Figures about consistency models: small histories with the checker's verdicts, and a map of the models. */

import { SECOND, example, toAddress, toLines } from '../data/histories.js';
import { request } from '../data/request.js';
import { h } from '../shell/dom.js';
import { canvas, verdict } from './signs.js';
import { narrate, story } from './story.js';
import { timeline } from './timeline.js';

/**
 * @typedef {import('../data/histories.js').Held} Held
 * @typedef {import('../data/histories.js').Operation} Operation
 * @typedef {{verdict:string, order?:number[]}} Finding
 * @typedef {{last:Operation, finding:Finding}} State the latest finished operation, and the verdict up to it
 */

/**
 * Asks the checker whether a history satisfies a model.
 * @param {Held} held
 * @param {string} model
 * @returns {Promise<Finding>}
 */
export async function check(held, model) {
  const { judgement } = await request('/api/history', { body: toLines(held) });
  return judgement.models.find((/** @type {{model:string}} */ one) => one.model === model);
}

/** @param {Held} held */
export function historyAddress(held) {
  return `#verdicts&d=${toAddress(held)}`;
}

/**
 * @typedef {object} Plan
 * @property {string} model
 * @property {string} opening the operations before the decision, in the format of `example`
 * @property {import('./story.js').Captions<State>[0]} caption of the opening
 * @property {Record<string, number>} lanes
 * @property {number} seconds length of the axis
 * @property {[write:string, read:string]} verbs
 * @property {string} [initial] value before the first write. Without one, a read can miss a post
 */

/**
 * Returns a choice that continues a history. The checker judges it again after each operation.
 * @param {Plan} plan @param {string} label @param {string} more operations
 * @param {import('./story.js').Captions<State>} captions
 */
function continuation(plan, label, more, captions) {
  const load = async () => {
    const held = example(`${plan.opening.trim()}\n${more.trim()}`);
    const ends = held.operations.slice(example(plan.opening).operations.length - 1).map((o) => Number(o.end));
    const states = await Promise.all(
      ends.map(async (t) => {
        const operations = held.operations.filter((o) => Number(o.end) <= t);
        return {
          last: operations[operations.length - 1],
          finding: await check({ ...held, operations }, plan.model),
        };
      }),
    );
    const stateAt = (/** @type {number} */ t) => states[ends.findLastIndex((end) => end <= t)];

    /** @type {import('./story.js').Run['draw']} */
    const draw = (t, size) => {
      const { finding } = stateAt(t);
      const at = { x: size.width / 2, y: size.height - 13 };
      return canvas(
        size,
        timeline(timelineOf(plan, held.operations, finding), t, size.width),
        verdict(at, plan.model, finding.verdict === 'yes'),
      );
    };
    const inLab = `${plan.model}: ${stateAt(Infinity).finding.verdict}`;
    return { ...narrate(ends, stateAt, [plan.caption, ...captions]), draw, lab: historyAddress(held), inLab };
  };
  return { label, load };
}

/** @param {Plan} plan @param {Operation[]} operations @param {Finding} finding */
function timelineOf({ model, lanes, seconds, verbs, initial }, operations, finding) {
  const order = model === 'sequential' && finding.verdict === 'yes' ? (finding.order ?? []) : [];
  const isCulprit = (/** @type {Operation} */ o) => finding.verdict === 'no' && o === operations.at(-1);

  const bars = operations.map((o) => {
    const value = o.value ?? o.answer ?? initial;
    const missed = operations.find((write) => write.key === o.key)?.value;
    return {
      lane: o.client,
      from: o.start,
      to: Number(o.end),
      text: (value ?? missed).replace('_', ' '),
      note: value ? verbs[o.op === 'put' ? 0 : 1] : 'misses',
      tone: isCulprit(o) ? 'violation' : o.op === 'put' ? 'leader' : 'muted',
    };
  });
  const marks = order.map((id, i) => {
    const { client, start, end } = operations[id];
    return { lane: client, t: (start + Number(end)) / 2, text: `${i + 1}`, tone: 'committed', down: 26 };
  });
  // The first read of a value points back to its write.
  const arrows = operations.flatMap((read, i) => {
    const write = operations.find((o) => o.value && o.value === read.answer);
    const isFirst = operations.findIndex((o) => o.client === read.client && o.answer === read.answer) === i;
    if (model === 'sequential' || !write || !isFirst) return [];
    return {
      from: write.client,
      to: read.client,
      sent: Number(write.end),
      arrives: read.start,
      tone: 'leader',
    };
  });
  return { lanes, from: 0, to: seconds * SECOND, bars, marks, arrows };
}

/** @param {State} state */
const isAllowed = ({ finding }) => finding.verdict === 'yes';
/** @param {State} state */
const isForbidden = ({ finding }) => finding.verdict === 'no';

/** @type {Plan} */
const STATEMENT = {
  model: 'sequential',
  opening: `
    Ben 0.1 1 put balance $100
    Ann 1.2 2.1 get balance -
    Ann 2.3 3.2 get balance $100`,
  caption: [
    'Ann misses Ben’s deposit, and then sees it. That fits one order, with her first read at its start.',
    (s) => isAllowed(s) && s.finding.order?.[0] === 1,
  ],
  lanes: { Ben: 32, Ann: 106 },
  seconds: 4.4,
  verbs: ['writes', 'reads'],
  initial: '$0',
};

export const SEQUENTIAL = story({
  height: 180,
  choices: [
    continuation(STATEMENT, 'Ann reads $0 again', 'Ann 3.4 4.3 get balance -', [
      [
        'No order explains this. The deposit would have to come before her second read, but after her third.',
        isForbidden,
      ],
    ]),
    continuation(STATEMENT, 'Ann reads $100 again', 'Ann 3.4 4.3 get balance $100', [
      ['That fits at the end of the same order.', (s) => isAllowed(s) && s.finding.order?.at(-1) === 3],
    ]),
  ],
});

/** @type {Plan} */
const CHAT = {
  model: 'causal',
  opening: `
    Alice 0 1.1 put question Lunch?
    Carol 0.3 1.4 put greeting Hello
    Bob 1.3 2.4 get question Lunch?
    Bob 2.5 3.3 put reply Yes!
    Dave 3.6 4.4 get reply Yes!`,
  caption: [
    'Bob has read Alice’s question and replied. Dave sees the reply.',
    (s) => isAllowed(s) && s.last.answer === 'Yes!',
  ],
  lanes: { Alice: 30, Bob: 80, Carol: 130, Dave: 180 },
  seconds: 5.8,
  verbs: ['posts', 'sees'],
};

export const CAUSAL = story({
  height: 228,
  question: {
    ask: 'Whose post must Dave be able to see?',
    right: 'Alice’s',
    replies: {
      'Alice’s': 'her question caused the reply that Dave has seen.',
      'Carol’s': 'nothing that Dave has seen depends on her post.',
      both: 'only Alice’s question is a cause of the reply.',
    },
  },
  choices: [
    continuation(CHAT, 'Hide Alice’s post', 'Dave 4.5 5.75 get question -', [
      [
        'Dave looks for the question and finds nothing. He has seen an effect without its cause.',
        isForbidden,
      ],
    ]),
    continuation(CHAT, 'Hide Carol’s post', 'Dave 4.5 5.75 get greeting -', [
      [
        'Dave misses Carol’s post. That is allowed, because no chain of arrows leads from it to him.',
        (s) => isAllowed(s) && s.last.key === 'greeting',
      ],
    ]),
  ],
});

/** @type {Plan} */
const OPENING_HOURS = {
  model: 'eventual',
  opening: `
    Server 0 0.9 put opens 9_am
    Cache 1 1.9 get opens -`,
  caption: ['The bank now opens at 9, but the cache still says 8.', (s) => isAllowed(s) && !s.last.answer],
  lanes: { Server: 32, Cache: 106 },
  seconds: 5,
  verbs: ['writes', 'says'],
  initial: '8 am',
};

/** @param {State} state */
const hasConverged = (state) => isAllowed(state) && state.last.answer;

export const EVENTUAL = story({
  height: 160,
  choices: [
    continuation(OPENING_HOURS, 'Deliver the news soon', 'Cache 2 2.9 get opens 9_am', [
      ['The cache catches up, and the replicas are equal again.', hasConverged],
    ]),
    continuation(
      OPENING_HOURS,
      'Deliver it late',
      `Cache 2 2.9 get opens -
       Cache 3 3.9 get opens -
       Cache 4 4.9 get opens 9_am`,
      [
        [
          'The cache keeps giving the old answer, and the checker has no objection.',
          (s) => isAllowed(s) && !s.last.answer,
        ],
        ['It catches up in the end. Tomorrow would have been soon enough, too.', hasConverged],
      ],
    ),
  ],
});

/** The promise that each model adds to the weaker ones. @type {Record<string, string>} */
const PROMISES = {
  linearizable: 'That order follows the clock.',
  sequential: 'Everyone sees one order.',
  causal: 'No effect before its cause.',
  eventual: 'Replicas end up equal.',
};

/**
 * Measurements of one model, from `/api/cap`.
 * @typedef {{level:string, calm:{put_ms_p50:number}, minority:{asked:number, refused:number, reads:number}}}
 *   Measured
 */

/** Returns the kinds of requests that the node served while it was cut off. @param {Measured} measured */
function served({ minority: { asked, refused, reads } }) {
  return { reads: reads > 0, writes: asked - refused > reads };
}

async function loadModels() {
  /** @type {Measured[]} */ const models = await request('/api/cap');
  const serving = (/** @type {'reads'|'writes'} */ kind) =>
    models.filter((one) => served(one)[kind]).map((one) => one.level);
  const writeMs = models.map((one) => one.calm.put_ms_p50);

  const told = narrate([0, 1], (t) => t === 1, [
    [
      'On a healthy network, the two inner models are slower, because a write waits for other nodes.',
      (isCutOff) => !isCutOff && Math.min(...writeMs.slice(0, 2)) > Math.max(...writeMs.slice(2)),
    ],
    [
      `A node that is cut off can still read under sequential consistency, but only the outer two let it
        write.`,
      () =>
        serving('reads').join() === 'sequential,causal,eventual' &&
        serving('writes').join() === 'causal,eventual',
    ],
  ]);

  const draw = (/** @type {number} */ t) =>
    models.reduce((inner, model) => {
      const abilities = Object.entries(served(model)).map(([kind, does]) =>
        h('b', { 'data-tone': does ? 'committed' : 'violation', text: `${does ? '✓' : '✗'} ${kind}` }),
      );
      const measured = t < 1 ? [`a write: ${model.calm.put_ms_p50.toFixed(0)} ms`] : abilities;
      const words = h('span', {}, h('b', { text: model.level }), h('span', { text: PROMISES[model.level] }));
      return h('div', { class: 'model' }, h('p', {}, words, h('span', {}, ...measured)), inner);
    }, /** @type {any} */ (null));
  return { ...told, draw };
}

export const MODELS = story({
  height: 200,
  narrowHeight: 250,
  question: {
    ask: 'How many let a lone node write?',
    right: 'two',
    replies: {
      one: 'causal consistency needs no other node either.',
      two: 'causal and eventual writes need no place in one order.',
      three: 'a sequential write needs its place in the one order.',
    },
  },
  choices: [{ label: 'Cut a node off', load: loadModels }],
});
