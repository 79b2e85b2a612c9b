/** Open transactions, as the leader knows them: their branches, their locks, and manual resolution. */

import { change, get } from '../api.js';
import { label, utf8 } from '../bytes.js';
import { actionButton, cli } from '../dialog.js';
import { h } from '../dom.js';
import { count, duration, sentence } from '../format.js';
import { address, isAdministrator } from '../state.js';
import {
  badge,
  card,
  code,
  empty,
  facts,
  field,
  form,
  heading,
  muted,
  note,
  notice,
  row,
  table,
} from '../widgets.js';

/**
 * @typedef {{id:string, state:string, role:string, participants:string[], 'waits-for':string[],
 *   locks:{participant:string, key:string}[], branches:any[], 'age-ms':number, 'in-doubt':boolean,
 *   damage:boolean, 'coordinator-at'?:string[]}} Transaction
 */

/** Maximum number of transactions, and of locks of one branch, that are shown. */
const SHOWN_MAX = 25;

/** @type {import('../views.js').View} */
export function transactions({ text = '' }) {
  /** @type {{transactions:Transaction[], 'not-asked'?:any[]}|undefined} */ let list;
  function draw() {
    const matches = (/** @type {Transaction} */ { id, state, participants, locks }) =>
      [id, state, ...participants, ...locks.map(({ key }) => key)].some((word) => word.includes(text));
    const found = (list?.transactions ?? [])
      .filter(matches)
      .sort(
        (a, b) =>
          Number(b['in-doubt']) - Number(a['in-doubt']) ||
          Number(b.damage) - Number(a.damage) ||
          b['age-ms'] - a['age-ms'],
      );
    return [
      heading('Transactions'),
      form(
        'search',
        (values) => (location.hash = address('transactions', values)),
        field({ name: 'text', label: 'Id, state, participant or locked key', type: 'search', value: text }),
        h('button', {}, 'Search'),
      ),
      ...(list?.['not-asked'] ?? []).map(({ participant, why }) =>
        notice('warning', `${participant} may have more transactions in doubt`, sentence(why)),
      ),
      ...found.slice(0, SHOWN_MAX).map(detail),
      found.length > SHOWN_MAX &&
        note(`${count(found.length - SHOWN_MAX, 'more transaction')}: use the search.`),
      list &&
        !found.length &&
        empty(
          text ? 'No open transaction matches' : 'No open transactions',
          'Most end within milliseconds. Those that wait or are in doubt appear here, with their locks.',
        ),
    ];
  }
  return { draw, load: async () => (list = await get('/v1/transactions')) };
}

/** @param {Transaction} transaction */
function detail(transaction) {
  const { id, state, role, damage, participants, branches, 'in-doubt': isInDoubt } = transaction;
  const names = [...new Set([...participants, ...branches.map(({ participant }) => participant)])];
  return card(
    id,
    [
      isInDoubt && badge('in doubt', 'warning'),
      badge(state === 'heuristic' ? 'resolved manually' : state, damage ? 'bad' : 'plain'),
    ],
    damage &&
      notice(
        'bad',
        'This transaction is not atomic.',
        'Compare the data of its participants, and repair them manually.',
      ),
    isInDoubt &&
      note(
        'It keeps its locks until the coordinator decides. ' +
          'Resolve it only if the coordinator is lost for good.',
      ),
    facts({
      Age: duration(transaction['age-ms']),
      Coordinator:
        role === 'coordinator' ? 'this cluster' : (transaction['coordinator-at']?.join(', ') ?? 'unknown'),
      'Waits for': transaction['waits-for'].join(', '),
    }),
    table(
      ['Participant', 'State', 'Locks', 'Actions'],
      names.map((name) => branchRow(transaction, name)),
    ),
  );
}

/** @param {Transaction} transaction @param {string} name */
function branchRow({ id, state, branches, locks, 'waits-for': awaited, 'in-doubt': isInDoubt }, name) {
  const branch = branches.find(({ participant }) => participant === name);
  const held = locks.filter(({ participant }) => participant === name);
  const decisions =
    isInDoubt && branch?.state === 'prepared'
      ? ['Commit', 'Abort']
      : state === 'committing' && awaited.includes(name)
        ? ['Forget']
        : [];
  return {
    key: name,
    cells: [
      name,
      branch ? branchState(branch) : awaited.includes(name) ? 'has not responded' : muted('not awaited'),
      row(
        ...held.slice(0, SHOWN_MAX).map(({ key }) => badge(label(utf8(key)))),
        held.length > SHOWN_MAX && code(`+${held.length - SHOWN_MAX}`),
        !held.length && muted('none known'),
      ),
      isAdministrator() &&
        row(...decisions.map((verb) => actionButton(verb, () => resolution(id, name, verb)))),
    ],
  };
}

/** @param {any} branch */
function branchState({ state, here, decided, 'age-ms': age }) {
  if (state === 'prepared') return `prepared ${duration(age)} ago`;
  return state === 'damaged'
    ? `${here} here, but the decision was ${decided}`
    : `${here} by an operator, not confirmed`;
}

/**
 * @param {string} id @param {string} participant @param {string} verb @returns
 * {import('../dialog.js').Action}
 */
function resolution(id, participant, verb) {
  const decision = verb.toLowerCase();
  return {
    title: `${verb} ${id} at ${participant}?`,
    verb,
    confirmation: id,
    done: 'The decision is recorded.',
    consequence:
      decision === 'forget'
        ? 'The commit is no longer sent to this participant. Make sure that it has the changes. ' +
          'If it returns with the transaction still prepared, it is told to abort.'
        : 'This releases the locks, and cannot be undone. If the coordinator has decided otherwise, ' +
          'the transaction is no longer atomic, and Synod cannot repair it.',
    command: () => cli('txn resolve', [id], { participant, [decision]: true }),
    run: () =>
      change(`/v1/transactions/${id}/resolve`, {
        participant,
        decision,
        'i-know-that-this-can-break-atomicity': true,
      }),
  };
}
