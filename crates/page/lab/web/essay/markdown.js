// @ts-check
/**
 * The subset of Markdown that the essay uses: headings, paragraphs, lists, code, emphasis and links. In
 * addition, `{leader}` gives a word the colour that its part has in the figures.
 */

import { h, put } from '../shell/dom.js';
import { definition } from './glossary.js';

/**
 * Returns the element for a paragraph `[text](kind:name)`.
 * @typedef {(name:string, text:string) => Element} Embed
 */

/** The words that may have a colour, by its tone in the figures. */
const COLOURS = {
  leader: ['leader', 'heartbeat', 'blue', 'Ben', 'interval', 'uncertainty'],
  candidate: ['candidate', 'votes', 'refuse', 'locks', 'locked'],
  muted: ['followers'],
  committed: ['committed', 'commits', 'chosen', 'order', 'timestamp', 'deposit'],
  violation: ['crash', 'partition', 'cut off', 'stale', 'red', 'lost', 'gone', 'missing'],
  Ann: ['Ann'],
};

const INLINE = /(\*\*.+?\*\*|_.+?_|`.+?`|\{.+?\}|\[.+?\]\(.+?\))/;

/**
 * Returns the blocks of a document. They are separated by empty lines, so code must not contain any.
 * @param {string} source @param {Record<string, Embed>} embeds by kind @returns {HTMLElement[]}
 */
export function markdown(source, embeds) {
  return source
    .trim()
    .split(/\r?\n\r?\n/)
    .map((block) => {
      if (block.startsWith('```')) return code(block.split('\n').slice(1, -1).join('\n'), /((?:^|  )# .*)/m);
      if (block.startsWith('- '))
        return h(
          'ul',
          {},
          ...block
            .split(/^- /m)
            .slice(1)
            .map((item) => h('li', {}, ...inline(item))),
        );
      const heading = /^(#+) (.*)$/.exec(block);
      if (heading)
        return h(`h${heading[1].length}`, {
          tabindex: -1,
          'data-section': slug(heading[2]),
          text: heading[2],
        });
      const embed = /^!?\[(.*)\]\((\w+):([\w-]+)\)$/s.exec(block);
      return embed ? embeds[embed[2]](embed[3], embed[1]) : h('p', {}, ...inline(block));
    });
}

/** @param {string} text @returns {(Node|string)[]} */
export function inline(text) {
  return text
    .replace(/\s+/g, ' ')
    .split(INLINE)
    .map((part, i) => {
      if (i % 2 === 0) return part;
      const inner = part.slice(1, -1);
      if (part[0] === '*') return term(...inline(inner.slice(1, -1)));
      if (part[0] === '_') return h('em', {}, ...inline(inner));
      if (part[0] === '`') return h('code', {}, inner);
      if (part[0] === '{') return coloured(inner);
      const [label, href] = inner.split('](');
      return h('a', { href }, label);
    });
}

/** @param {string} text @param {RegExp} comment captures a comment */
export function code(text, comment) {
  const parts = text.split(comment).map((part, i) => (i % 2 ? h('i', {}, part) : part));
  return h('pre', { tabindex: 0 }, ...parts);
}

/** Returns a title as a part of an address. @param {string} title */
export function slug(title) {
  return title.toLowerCase().match(/\w+/g)?.join('-') ?? '';
}

/** Returns a term, with its definition as a tooltip. @param {(Node|string)[]} name */
function term(...name) {
  const el = h('strong', {}, ...name);
  put(el, { title: definition(el.textContent) });
  return el;
}

/** @param {string} word */
function coloured(word) {
  const colour = Object.entries(COLOURS).find(([, words]) => words.includes(word))?.[0];
  if (!colour) throw new Error(`The word “${word}” has no colour.`);
  return h('span', { class: 'coloured', 'data-tone': colour }, word);
}
