// @ts-check
/**
 * Quorums of several sizes in a cluster of five. This picture only counts nodes, so it needs no simulator.
 */

import { Stepper, inSteps } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';

const NODES = ['n1', 'n2', 'n3', 'n4', 'n5'];
/** The networks, by the number of nodes that are cut off. */
const NETWORKS = ['No fault', 'One node is cut off', 'Two nodes are cut off'];
/** The results, by the number of sides that have a quorum. */
const RESULTS = ['✗ nobody can decide', '✓ one group decides', '✗ split brain'];

/** @type {import('./course.js').Scene} */
export const MAJORITY = {
  title: 'Why a majority',
  text: 'A **quorum** is a group of nodes that is large enough to decide without the others.',
  ask: 'What is the smallest safe quorum in a cluster of five?',
  answers: ['2', '3', '5'],
  right: 1,
  todo: 'Try all three sizes.',
  picture: (box, callbacks) => {
    const choices = [2, 5, 3].map((size) => ({
      id: `quorum-${size}`,
      label: `${size} of ${NODES.length} decide`,
      load: async () => quorums(size),
    }));
    return new Stepper(box, { choices }, callbacks);
  },
  why: () => [
    `With two, both sides of a partition can decide, and with five, one fault stops everything. Three is safe
      because any two groups of three share a node, which will not support two different decisions.`,
  ],
};

/** @param {number} size */
function quorums(size) {
  const networks = NETWORKS.map((name, cut) => {
    const sides = [NODES.slice(0, cut), NODES.slice(cut)].filter((side) => side.length);
    return { name, sides, deciding: sides.filter((side) => side.length >= size).length };
  });
  const texts = networks.map(({ name, sides, deciding }) => {
    const who =
      sides.length > 1
        ? ['neither side has', 'one side has', 'both sides have'][deciding]
        : 'the cluster has';
    return `${name}: ${who} a quorum of ${size}.`;
  });
  const row = (
    /** @type {typeof networks[0]} */ { name, sides, deciding },
    /** @type {boolean} */ isJudged,
  ) => {
    const groups = sides.map((side) => {
      const decides = isJudged && side.length >= size;
      return h(
        'div',
        { class: 'quorum-side', 'data-decides': decides },
        h('p', {}, ...side.map((id) => h('b', {}, id))),
        isJudged ? (decides ? 'decides' : 'waits') : '?',
      );
    });
    const result = isJudged && h('b', { class: deciding === 1 ? 'is-right' : 'is-wrong' }, RESULTS[deciding]);
    return h('div', {}, h('p', {}, name, result), h('div', { class: 'quorum-sides' }, ...groups));
  };
  const draw = (/** @type {number} */ step) =>
    h('div', { class: 'quorums' }, ...networks.map((network, i) => row(network, i < step)));
  return { ...inSteps(['Which nodes may decide in each of these networks?', ...texts], draw), pause: 0 };
}
