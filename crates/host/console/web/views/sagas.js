/** Sagas: a search, and one saga with the timeline of its steps and the operator's actions. */

import { change, get } from '../api.js';
import { utf8 } from '../bytes.js';
import { actionButton, cli } from '../dialog.js';
import { h, s } from '../dom.js';
import { duration, sentence, time } from '../format.js';
import { address, isAdministrator, permissions, state } from '../state.js';
import {
  badge,
  card,
  code,
  empty,
  facts,
  field,
  form,
  heading,
  link,
  muted,
  note,
  notice,
  pager,
  row,
  table,
  tabs,
} from '../widgets.js';

/** @typedef {{steps:any[], history:any[], [field:string]:any}} Saga */
/** @typedef {import('../dialog.js').Action} Action */

const PAGE = 25;
/** Maximum number of empty pages that a search passes by itself. */
const EMPTY_PAGES_MAX = 5;
const FILTERS = ['', 'stuck', 'open', 'paused', 'done', 'compensated'];
const RESTORED = 'Steps may have run or been compensated after the backup.';
/**
 * Tones of the states of sagas and steps, and of events.
 * @type {Record<string, import('../widgets.js').Tone>}
 */
const TONES = {
  done: 'good',
  running: 'info',
  started: 'info',
  intervened: 'info',
  paused: 'warning',
  compensating: 'warning',
  undoing: 'warning',
  restored: 'warning',
  overdue: 'warning',
  stuck: 'bad',
  refused: 'bad',
  failed: 'bad',
};

/** @param {string} name */
const stateBadge = (name) => badge(name, TONES[name]);
/** @param {Saga} saga */
const endOf = (saga) =>
  saga['ended-ms'] ?? Math.max(state.cluster['time-ms'], saga.history?.at(-1)['time-ms'] ?? 0);
const mayControl = () => isAdministrator() || permissions('sagas', 'write').length > 0;

/** @type {import('../views.js').View} */
export function sagas({ id, ...filter }) {
  if (!id) return search(filter);
  /** @type {Saga|undefined} */ let saga;
  return {
    load: async () => (saga = await get(`/v1/sagas/${encodeURIComponent(id)}`)),
    draw: () => (saga ? detail(saga) : [heading(`Saga ${id}`)]),
  };
}

/** @type {import('../views.js').View} */
function search({ state: wanted = '', name = '', service = '', user = '', after }) {
  const filter = { state: wanted, name, service, user };
  /** @type {{sagas:Saga[], next:string}|undefined} */ let page;
  async function load() {
    let found = { sagas: [], next: after },
      pages = 0;
    do
      found = await get('/v1/sagas', {
        state: wanted,
        name: utf8(name),
        service: utf8(service),
        user: utf8(user),
        after: found.next,
        limit: PAGE,
      });
    while (!found.sagas.length && found.next && ++pages < EMPTY_PAGES_MAX);
    page = found;
  }
  const line = (/** @type {Saga} */ saga) => ({
    key: saga.saga,
    cells: [
      link(address('sagas', { id: saga.saga }), `${saga.saga} ${saga.name}`),
      stateBadge(saga.stuck ? 'stuck' : saga.state),
      `${saga.steps.filter((step) => step.state === 'done').length} of ${saga.steps.length}`,
      time(saga['began-ms']),
      duration(endOf(saga) - saga['began-ms']),
      saga.why,
    ],
  });
  const draw = () => [
    heading(
      'Sagas',
      tabs(
        'State',
        FILTERS.map((one) => [one || 'all', address('sagas', { ...filter, state: one }), one === wanted]),
      ),
    ),
    form(
      'search',
      (values) =>
        (location.hash = address(
          'sagas',
          /^s\d+$/.test(values.name) ? { id: values.name } : { ...filter, ...values },
        )),
      field({ name: 'name', label: 'Name or id', type: 'search', value: name }),
      field({ name: 'service', label: 'Service', type: 'search', value: service }),
      field({ name: 'user', label: 'Started by', type: 'search', value: user }),
      h('button', {}, 'Search'),
    ),
    page &&
      (page.sagas.length
        ? card(
            'Newest first',
            [],
            table(['Saga', 'State', 'Steps done', 'Began', 'Duration', 'Reason'], page.sagas.map(line)),
          )
        : empty(
            'No sagas found',
            page.next ? 'The next page searches older ones.' : '`synod saga run FILE` starts one.',
          )),
    page &&
      pager(
        after && address('sagas', filter),
        page.next && address('sagas', { ...filter, after: page.next }),
      ),
  ];
  return { load, draw, everyMs: 4_000 };
}

/** @param {Saga} saga */
function detail(saga) {
  const { saga: id, name, stuck, restored, why, user, 'began-ms': began } = saga;
  const event = (
    /** @type {any} */ { event, step, attempt, status, user, why, 'time-ms': ms },
    /** @type {number} */ i,
  ) => ({
    key: String(i),
    cells: [
      `+${duration(ms - began)}`,
      step,
      stateBadge(event),
      [attempt && `attempt ${attempt}`, status && `HTTP ${status}`, user && `by ${user}`, why]
        .filter(Boolean)
        .join(' · '),
    ],
  });
  const mayCancel =
    mayControl() &&
    !saga['ended-ms'] &&
    (!stuck || restored) &&
    !saga.history.some(({ event }) => event === 'compensating');
  return [
    heading(
      `${id} ${name}`,
      link('#sagas', 'All sagas'),
      restored && mayControl() && actionButton('Resume the saga', () => continuation(id)),
      mayCancel && actionButton('Cancel the saga', () => cancellation(id, restored)),
    ),
    restored && notice('bad', 'This saga is paused after a restore.', RESTORED),
    stuck &&
      !restored &&
      notice(
        'bad',
        'This saga needs an operator.',
        'Remove the cause and retry the step. Or look at the service’s data, and resolve the step.',
      ),
    card(
      'Steps',
      [h('span', { id: 'saga-state' }, stateBadge(stuck ? 'stuck' : saga.state))],
      why && h('p', {}, sentence(why)),
      facts({ Began: time(began), Duration: duration(endOf(saga) - began), 'Started by': user }),
      table(
        ['Step', 'State', 'Timeline', 'Actions'],
        saga.steps.map((step) => stepRow(saga, step)),
      ),
    ),
    card(
      'History',
      [],
      table(['Time', 'Step', 'Event', 'Details'], saga.history.map(event)),
      note('Of a long series of attempts, only some are kept.'),
    ),
  ];
}

/** @param {Saga} saga @param {any} step */
function stepRow(saga, step) {
  const isOpen = !saga['ended-ms'] && ['started', 'undoing', 'paused'].includes(step.state);
  const events = saga.history.filter((event) => event.step === step.name);
  const hasStarted = events.some(({ event }) => event === 'started');
  const verb = hasStarted || step.attempts || step.state !== 'paused' ? 'Retry' : 'Approve';
  return {
    key: step.name,
    cells: [
      h('div', {}, h('strong', {}, step.name), muted(` at ${step.service}`)),
      stateBadge(step.state),
      h(
        'div',
        {},
        timeline(saga, events, isOpen, step.state),
        step.error &&
          h('div', {}, muted(`${step.attempts ? `Attempt ${step.attempts}: ` : ''}${step.error}`)),
        step.output &&
          step.output.length !== 0 &&
          h('details', {}, h('summary', {}, 'Output'), code(JSON.stringify(step.output))),
      ),
      isOpen &&
        row(
          mayControl() && !saga.restored && actionButton(verb, () => resumption(saga.saga, step.name, verb)),
          isAdministrator() && hasStarted && actionButton('Resolve', () => resolution(saga.saga, step.name)),
        ),
    ],
  };
}

/**
 * Draws a step's time as a bar, with a cross for each failure.
 * @param {Saga} saga @param {any[]} events @param {boolean} isOpen @param {string} name
 */
function timeline(saga, events, isOpen, name) {
  const at = (/** @type {number} */ ms) =>
    `${(2 + (96 * (ms - saga['began-ms'])) / Math.max(1, endOf(saga) - saga['began-ms'])).toFixed(1)}%`;
  const failures = events.filter(({ event }) => TONES[event] === 'bad');
  return s(
    'svg',
    { class: `timeline ${TONES[name] ?? 'plain'}`, 'aria-hidden': 'true' },
    s('line', { class: 'track', x1: '2%', x2: '98%', y1: 18, y2: 18 }),
    events.length > 0 &&
      s('line', {
        x1: at(events[0]['time-ms']),
        x2: at(isOpen ? endOf(saga) : events.at(-1)['time-ms']),
        y1: 18,
        y2: 18,
      }),
    ...failures.map((event) => s('text', { x: at(event['time-ms']), y: 10 }, '✕')),
  );
}

/** @param {string} id @returns {Action} */
const continuation = (id) => ({
  title: `Resume ${id}?`,
  verb: 'Resume',
  isDestructive: true,
  done: 'The saga is resumed.',
  consequence: `${RESTORED} Let the saga go forward only if no service has compensated one of its steps.`,
  command: () => cli('saga resume', [id]),
  run: () => change(`/v1/sagas/${id}/resume`),
});

/** @param {string} id @param {boolean} isRestored @returns {Action} */
const cancellation = (id, isRestored) => ({
  title: `Cancel ${id}?`,
  verb: 'Compensate',
  isDestructive: true,
  done: 'The saga is being compensated.',
  consequence: isRestored
    ? `${RESTORED} So all steps before the pivot are compensated. ` +
      'Cancel the saga only if no service has executed its pivot, which cannot be compensated.'
    : 'No further step begins, and all steps so far are compensated. ' +
      'This is refused after the pivot has started.',
  command: () => cli('saga cancel', [id]),
  run: () => change(`/v1/sagas/${id}/cancel`),
});

/** @param {string} id @param {string} step @param {string} verb @returns {Action} */
const resumption = (id, step, verb) => ({
  title: `${verb} the step ${step}?`,
  verb,
  done: 'The step continues.',
  consequence: 'Its request is sent to the service now.',
  command: () => cli(`saga ${verb.toLowerCase()}`, [id], { step }),
  run: () => change(`/v1/sagas/${id}/steps/${encodeURIComponent(step)}/resume`),
});

/** @param {string} id @param {string} step @returns {Action} */
const resolution = (id, step) => ({
  title: `Resolve the step ${step}?`,
  verb: 'Resolve',
  confirmation: id,
  done: 'The step is resolved.',
  consequence:
    'The step ends without its service. ' +
    'Synod cannot check your answer, and a wrong one loses or repeats work. ' +
    'Look at the service’s data first, and make sure that it executes no late request.',
  fields: [
    {
      name: 'as',
      label: 'At the service, the step',
      required: true,
      choices: {
        '': 'Choose…',
        done: 'has taken effect: continue',
        undone: 'has no effect: compensate the others',
      },
    },
    { name: 'output', label: 'Its output as JSON, if it has taken effect and later steps need one' },
  ],
  command: ({ as, output }) =>
    cli('saga resolve', [id], {
      step,
      done: as === 'done',
      undone: as === 'undone',
      output: as === 'done' && output,
    }),
  run: ({ as, output }) =>
    change(`/v1/sagas/${id}/steps/${encodeURIComponent(step)}/resolve`, {
      as,
      output: as === 'done' && output ? parsed(output) : undefined,
    }),
});

/** Parses JSON, and refuses numbers that would lose digits. @param {string} text */
function parsed(text) {
  const value = JSON.parse(text);
  if (/[\d.]{16}/.test(text.replace(/"(?:[^"\\]|\\.)*"/g, '')))
    throw new Error('A number has more than 15 digits. Use the command instead.');
  return value;
}
