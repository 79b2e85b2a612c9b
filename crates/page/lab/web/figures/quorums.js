// @ts-check
/** Figures in which the reader picks two quorums: of one cluster, and of an old and a new list of members. */

import { list } from '../data/words.js';
import { put, s } from '../shell/dom.js';
import { action } from './figure.js';
import { beside, disc, label, line, person } from './signs.js';

/**
 * A client needs `size` of these `nodes`, which `name` describes unless they are all.
 * @typedef {{nodes:string[], size:number, name?:string}} Rule
 * @typedef {{label:string, Ann:Rule, Ben:Rule}} Rules
 */

const NODES = ['n1', 'n2', 'n3', 'n4', 'n5'];

/** @type {import('./figure.js').Plan} */
export const QUORUMS = {
  height: 210,
  create: (figure) => {
    const all = [3, 2].map((size) => {
      const rule = { nodes: NODES, size };
      return { label: `Quorums of ${size}`, Ann: rule, Ben: rule };
    });
    return new Quorums(figure, NODES, all);
  },
};

/** @param {string} name @param {string[]} nodes @returns {Rule} */
const majorityOf = (name, nodes) => ({ name, nodes, size: Math.floor(nodes.length / 2) + 1 });
const OLD = majorityOf('the old list', ['n2', 'n3', 'n1']);

/** @type {import('./figure.js').Plan} */
export const MEMBERS = {
  height: 210,
  create: (figure) =>
    new Quorums(
      figure,
      [...OLD.nodes, 'n4', 'n5'],
      [
        { label: 'Replace two at once', Ann: OLD, Ben: majorityOf('the new list', ['n1', 'n4', 'n5']) },
        { label: 'Add only n4', Ann: OLD, Ben: majorityOf('the new list', [...OLD.nodes, 'n4']) },
      ],
    ),
};

/** The reader picks a quorum for Ann's withdrawal, and then one for Ben's. */
class Quorums {
  /** @param {import('./figure.js').Figure} figure @param {string[]} nodes as drawn @param {Rules[]} all */
  constructor(figure, nodes, all) {
    this.figure = figure;
    this.nodes = nodes;
    this.all = all;
    /** @type {Rules} */ this.rules = all[0];
    /** @type {string[]} */ this.ann = [];
    /** @type {string[]} */ this.ben = [];
    this.buttons = all.map((rules) => action(rules.label, () => this.open(rules)));
    figure.controls.append(...this.buttons);
  }

  async open(rules = this.rules) {
    this.rules = rules;
    this.ann = [];
    this.ben = [];
    this.buttons.forEach((button, i) => put(button, { 'aria-current': this.all[i] === rules && 'true' }));
    this.#show();
  }

  /** @param {import('./figure.js').Size} size */
  draw({ width, height }) {
    if (!width) return undefined;
    const gap = Math.min(100, width / this.nodes.length);
    const ann = { x: width / 2, y: 16 };
    const ben = { x: width / 2, y: height - 16 };

    const placeOf = (/** @type {string} */ id) => ({
      x: width / 2 + (this.nodes.indexOf(id) - 2) * gap,
      y: height / 2,
    });
    const lists = /** @type {const} */ (['Ann', 'Ben']).map((client, i) => {
      const { name, nodes } = this.rules[client];
      const down = i ? 38 : -38;
      const [from, to] = [
        beside(placeOf(nodes[0]), -29, down),
        beside(placeOf(nodes[nodes.length - 1]), 29, down),
      ];
      const text =
        name && label(beside(i ? to : from, 0, down / 3), name, `strong ${i ? 'end' : 'start'}`, client);
      return text && s('g', {}, line(from, to, client, 'dashed'), text);
    });

    const nodes = this.nodes.map((id) => {
      const at = placeOf(id);
      const owners = [this.ann.includes(id) && 'Ann', this.ben.includes(id) && 'Ben'].filter(Boolean);
      const tone = owners.length === 2 ? 'committed' : owners[0] || undefined;
      const onkeydown = (/** @type {KeyboardEvent} */ e) => {
        if (e.key !== 'Enter' && e.key !== ' ') return;
        e.preventDefault();
        this.#pick(id);
      };
      return s(
        'g',
        {},
        s(
          'g',
          {},
          owners.includes('Ann') && line(beside(ann, 0, 14), at, 'Ann'),
          owners.includes('Ben') && line(beside(ben, 0, -16), at, 'Ben'),
        ),
        s(
          'g',
          { class: 'handle', role: 'button', tabindex: 0, onclick: () => this.#pick(id), onkeydown },
          disc(at, { id, r: 29, tone, inside: owners.length === 2 ? 'both' : owners[0] || undefined }),
        ),
      );
    });
    const name = { role: 'group', 'aria-label': 'Five nodes' };
    return s(
      'svg',
      { class: 'canvas', viewBox: `0 0 ${width} ${height}`, ...name },
      person(ann, 'Ann'),
      person(ben, 'Ben'),
      s('g', {}, ...lists),
      ...nodes,
    );
  }

  /** Once both quorums are complete, a pick begins another one for Ben. @param {string} id */
  #pick(id) {
    const { Ann, Ben } = this.rules;
    const isAnns = this.ann.length < Ann.size;
    const { nodes, name } = isAnns ? Ann : Ben;
    if (!nodes.includes(id))
      return put(this.figure.says, { text: `${id} is not on ${name}, so it does not count.` });

    if (this.ben.length === Ben.size) this.ben = [];
    const quorum = isAnns ? this.ann : this.ben;
    if (quorum.includes(id)) quorum.splice(quorum.indexOf(id), 1);
    else quorum.push(id);
    this.#show();
  }

  #show() {
    put(this.figure.says, { text: this.#caption() });
    this.figure.draw();
  }

  #caption() {
    const { rules, ann, ben } = this;
    const some = (/** @type {Rule} */ { size, name }) => `${size} nodes${name ? ` of ${name}` : ''}`;
    const shared = ben.filter((id) => ann.includes(id)).sort();
    if (ann.length < rules.Ann.size)
      return `Click ${some(rules.Ann)} to approve Ann’s withdrawal of the last $100.`;
    if (ben.length < rules.Ben.size)
      return `Now click ${some(rules.Ben)} for Ben’s withdrawal. Try to avoid Ann’s.`;
    if (!shared.length) return 'The quorums share no node, so both withdrawals go through: a split brain.';
    return `The quorums overlap in ${list(shared)}, so Ben is refused. Click other nodes to try again.`;
  }
}
