/** Sagas: a search, and one saga with the timeline of its steps and the operator's actions. */

import { get } from '../api.js';
import { utf8 } from '../bytes.js';
import { h, s } from '../dom.js';
import { duration, sentence, time } from '../format.js';
import { interventionButtons, RESTORED } from '../interventions.js';
import { address, state } from '../state.js';
import {
  badge,
  card,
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

/** @typedef {import('../interventions.js').Saga} Saga */

const PAGE = 25;
/** Maximum number of empty pages that a search passes by itself. */
const EMPTY_PAGES_MAX = 5;
const FILTERS = ['', 'stuck', 'open', 'paused', 'done', 'compensated'];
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
  'compensation stuck': 'bad',
  refused: 'bad',
  failed: 'bad',
};

/** @param {string} name */
const stateBadge = (name) => badge(name, TONES[name]);
/** @param {Saga} saga */
const endOf = (saga) =>
  saga['ended-ms'] ?? Math.max(state.cluster['time-ms'], saga.history?.at(-1)?.['time-ms'] ?? 0);

/** @type {import('../views.js').View} */
export function sagas({ id, ...filter }) {
  if (!id) return search(filter);
  /** @type {Saga|undefined} */ let saga;
  return {
    load: async () =>
      (saga = { plan: [], history: [], ...(await get(`/v1/sagas/${encodeURIComponent(id)}`)) }),
    draw: () => (saga ? detail(saga) : [heading(`Saga ${id}`)]),
  };
}

/** @type {import('../views.js').View} */
function search({ after, ...given }) {
  const {
    state: wanted = '',
    name = '',
    order = '',
    service = '',
    user = '',
    since = '',
    until = '',
  } = given;
  const filter = { state: wanted, name, order, service, user, since, until };
  /** @type {{sagas:Saga[], next:string}|undefined} */ let page;
  async function load() {
    let found = { sagas: [], next: after },
      pages = 0;
    do
      found = await get('/v1/sagas', {
        state: wanted,
        'name-contains': utf8(name),
        'order-id': utf8(order),
        service: utf8(service),
        user: utf8(user),
        'since-ms': since && String(Date.parse(since)),
        'until-ms': until && String(Date.parse(until)),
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
      saga['order-id'],
      stateBadge(saga.stuck ? 'stuck' : saga.state),
      `${saga.steps.filter((step) => step.state === 'done').length} of ${saga.steps.length}`,
      time(saga['began-ms']),
      duration(endOf(saga) - saga['began-ms']),
      saga.why ?? (!saga['ended-ms'] && saga['last-error']?.why),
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
      field({ name: 'order', label: 'Order id', type: 'search', value: order }),
      field({ name: 'name', label: 'Part of the name, or id', type: 'search', value: name }),
      field({ name: 'service', label: 'Service', type: 'search', value: service }),
      field({ name: 'user', label: 'Started by', type: 'search', value: user }),
      field({ name: 'since', label: 'Began since', type: 'datetime-local', value: since }),
      field({ name: 'until', label: 'Began before', type: 'datetime-local', value: until }),
      h('button', {}, 'Search'),
    ),
    page &&
      (page.sagas.length
        ? card(
            'Newest first',
            [],
            table(
              ['Saga', 'Order', 'State', 'Steps done', 'Began', 'Duration', 'Reason'],
              page.sagas.map(line),
            ),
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
  const { saga: id, name, stuck, restored, why, user, 'began-ms': began, 'last-error': error } = saga;
  const event = (/** @type {any} */ it, /** @type {number} */ i) => ({
    key: String(i),
    cells: [
      `+${duration(it['time-ms'] - began)}`,
      it.step,
      // Only the pause after a refusal has a reason.
      stateBadge(it.event === 'paused' && it.why ? 'stuck' : it.event),
      eventDetails(it),
    ],
  });
  return [
    heading(`${id} ${name}`, link('#sagas', 'All sagas'), ...interventionButtons(saga)),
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
      facts({
        Order: saga['order-id'],
        Began: time(began),
        Ended: saga['ended-ms'] && time(saga['ended-ms']),
        Duration: duration(endOf(saga) - began),
        'Started by': user,
        'Last error': error && `${time(error['time-ms'])} · ${error.step} · ${eventDetails(error)}`,
      }),
      table(
        ['Step', 'State', 'Timeline', 'Actions'],
        saga.steps.map((step) => stepRow(saga, step)),
      ),
    ),
    card(
      'History',
      [],
      saga.history.length > 0 && table(['Time', 'Step', 'Event', 'Details'], saga.history.map(event)),
      note(
        saga.history.length
          ? 'Of a long series of attempts, only some are kept.'
          : 'The plan and the history have expired.',
      ),
    ),
  ];
}

/** Returns a step's state in the words of `synod saga show`. @param {any} step */
const stepState = (step) => (!step.stuck ? step.state : step.compensating ? 'compensation stuck' : 'stuck');

/** @param {any} event */
const eventDetails = ({ attempt, status, user, why }) =>
  [attempt && `attempt ${attempt}`, status && `HTTP ${status}`, user && `by ${user}`, why]
    .filter(Boolean)
    .join(' · ');

/** @param {string} title @param {unknown} value */
const folded = (title, value) =>
  h('details', { key: title }, h('summary', {}, title), h('pre', {}, JSON.stringify(value, null, 2)));

/** @param {Saga} saga @param {any} step */
function stepRow(saga, step) {
  const isOpen = !saga['ended-ms'] && ['started', 'undoing', 'paused'].includes(step.state);
  const events = saga.history.filter((event) => event.step === step.name);
  const planned = saga.plan.find(({ name }) => name === step.name);
  return {
    key: step.name,
    cells: [
      h(
        'div',
        {},
        h('strong', {}, step.name),
        muted(`${step.service && ` at ${step.service}`}${planned?.pivot ? ', pivot' : ''}`),
      ),
      stateBadge(stepState(step)),
      h(
        'div',
        {},
        timeline(saga, events, isOpen, stepState(step)),
        step.error &&
          h('div', {}, muted(`${step.attempts ? `Attempt ${step.attempts}: ` : ''}${step.error}`)),
        planned && folded('Plan and inputs', planned),
        step.output && step.output.length !== 0 && folded('Output', step.output),
      ),
      row(...interventionButtons(saga, step.name)),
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
