// @ts-check
/** The verdict on a run: the checked properties, and whether they held. */

import { h, update } from '../shell/dom.js';
import { isSchedule, verdictsAddress } from '../data/script.js';
import { EVENTUAL, SINGLE, clock, isSafe, list, sentence, violated, withOwnEpochs } from '../data/words.js';

/** Safety of the protocols that have proposals instead of operations. They have no linearizability. */
const PROPOSED = /** @type {Record<string, string>} */ ({
  [SINGLE]: 'all nodes learn the same value, and a client has proposed it',
  [EVENTUAL]: 'clients only read values that were written',
});
const SIGN = { good: '✓', bad: '✗', open: '?' };

/** @typedef {keyof typeof SIGN} Kind */

/**
 * The verdict on linearizability: its kind and its words. @param {string} verdict @returns {[Kind, string]}
 */
function linearizable(verdict) {
  if (verdict === 'yes') return ['good', 'linearizable'];
  return verdict === 'no' ? ['bad', 'not linearizable'] : ['open', 'linearizability unknown'];
}

/**
 * @param {HTMLElement} box @param {HTMLElement} chips short form below the ring @param {any} trace
 * @param {(t:number) => void} jump
 * @param {boolean} forkable true if the operations can be checked at other consistency levels
 */
export function drawVerdict(box, chips, trace, jump, forkable) {
  const { verdict } = trace.header;
  update(chips, ...(verdict ? shortForm(trace.header, jump, box) : []));
  update(box, ...(verdict ? longForm(trace, jump, forkable) : []));
}

/** True if the clients of a run have operations that can be linearizable. @param {any} header */
const hasOperations = ({ protocol, script }) => !(protocol in PROPOSED) && !isSchedule(script);

/** @param {any} header @param {(t:number) => void} jump @param {HTMLElement} box */
function shortForm(header, jump, box) {
  const { verdict } = header,
    first = verdict.violations?.[0],
    more = () => box.scrollIntoView({ block: 'nearest' });
  const chip = (/** @type {Kind} */ kind, /** @type {string} */ text, onclick = more) => {
    const sign = h('span', { 'aria-hidden': 'true', text: SIGN[kind] });
    return h('button', { type: 'button', class: kind, onclick }, sign, ` ${text}`);
  };
  const parts = [];
  if (isSafe(verdict)) parts.push(chip('good', 'safe'));
  else if (!first) parts.push(chip('bad', 'not safe'));
  if (first && !verdict.safe) parts.push(chip('bad', `${violated(first)}: show it`, () => jump(first.t)));
  if (hasOperations(header) && verdict.linearizable) parts.push(chip(...linearizable(verdict.linearizable)));
  if (typeof verdict.live === 'boolean')
    parts.push(chip(verdict.live ? 'good' : 'bad', verdict.live ? 'made progress' : 'made no progress'));
  return parts;
}

/** @param {any} trace @param {(t:number) => void} jump @param {boolean} forkable */
function longForm(trace, jump, forkable) {
  const { verdict, protocol, script } = trace.header,
    isProposed = !hasOperations(trace.header),
    parts = [h('h2', { text: 'Verdict on this run' }), safety(verdict, protocol)];
  for (const { t, promise, detail } of verdict.violations ?? []) {
    const text = `${clock(t)}: ${violated({ promise })}. ${sentence(withOwnEpochs(detail ?? '', protocol))}`;
    parts.push(h('button', { type: 'button', class: 'soft violation', text, onclick: () => jump(t) }));
  }
  if (!isProposed && verdict.linearizable) {
    const [kind, text] = linearizable(verdict.linearizable),
      // The first part of the detail is about safety, which stands above.
      [, detail] = (verdict.detail ?? '').split(/; (.*)/s);
    parts.push(finding(kind, `${sentence(text)}.`, kind === 'good' ? '' : sentence(detail ?? '')));
  }
  if (forkable && !isProposed) {
    const link = { href: verdictsAddress({ script, t: null }), 'data-verdicts': '' };
    parts.push(h('a', { class: 'verb link', ...link, text: 'Check the clients’ operations at four levels' }));
  }
  parts.push(counts(trace.header.counts));
  return parts;
}

/** @param {any} verdict @param {string} protocol */
function safety(verdict, protocol) {
  if (!isSafe(verdict)) return finding('bad', 'A safety property is violated.', '');
  if (!verdict.safe)
    return finding('good', 'Safe.', 'Nothing wrong is decided, but the run does not finish.');
  const promises =
    PROPOSED[protocol] ?? (list(verdict.promises ?? []) || 'all safety properties of the protocol');
  return finding('good', 'Safe.', `Checked after every step: ${promises}.`);
}

/** @param {Kind} kind @param {string} text @param {string} detail */
function finding(kind, text, detail) {
  const sign = h('span', { class: 'sign', 'aria-hidden': 'true', text: SIGN[kind] });
  return h('p', { class: `finding ${kind}` }, sign, h('span', {}, h('strong', { text }), ` ${detail}`));
}

/** @param {Record<string, number>|null} all */
function counts(all) {
  if (!all) return null;
  const names = { messages: 'messages', syncs: 'disk syncs', elections: 'elections', commits: 'commits' };
  const text = Object.entries(names).map(([key, name]) => `${(all[key] ?? 0).toLocaleString('en')} ${name}`);
  return h('p', { class: 'counts', text: text.join(', ') });
}
