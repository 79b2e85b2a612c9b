/** An operator's changes to a saga. The member says which of them can succeed, and this user may make. */

import { change, get } from './api.js';
import { actionButton, cli } from './dialog.js';
import { notice } from './widgets.js';

/** @typedef {{saga:string, steps:any[], plan:any[], history:any[], [field:string]:any}} Saga */
/** @typedef {import('./dialog.js').Action} Action */

export const RESTORED = 'Steps may have run or been compensated after the backup.';
const FORWARD = `${RESTORED} Let the saga go forward only if no service has compensated one of its steps.`;
/** Number of times that a retry looks for its result, and the pause in between. */
const RESULT_POLLS_MAX = 20;
const RESULT_POLL_MS = 150;

/**
 * The button and the dialog for each command of `synod saga`.
 * @type {Record<string, [string, (saga:Saga, step:string) => Action]>}
 */
const COMMANDS = {
  resume: ['Resume the saga', resumption],
  cancel: ['Cancel the saga', cancellation],
  approve: ['Approve', approval],
  refuse: ['Refuse', refusal],
  'skip-wait': ['Skip the wait', skipping],
  retry: ['Retry', retry],
  resolve: ['Resolve', resolution],
};

/** Returns the buttons for a step, or else for the whole saga. @param {Saga} saga @param {string} [step] */
export function interventionButtons(saga, step) {
  const verbs = possible(saga, step).map((command) => command.split(' ')[0]);
  return Object.entries(COMMANDS)
    .filter(([verb]) => verbs.includes(verb))
    .map(([, [text, action]]) => actionButton(text, () => action(saga, step ?? '')));
}

/** @param {Saga} saga @param {string} [step] @returns {string[]} */
function possible(saga, step) {
  /** @type {{command:string, step?:string}[]} */ const all = saga.interventions ?? [];
  return all.filter((it) => it.step === step).map((it) => it.command);
}

/** @param {Saga} saga @param {string} step */
const stepPath = (saga, step) => `/v1/sagas/${saga.saga}/steps/${encodeURIComponent(step)}`;

/** @param {Saga} saga @returns {Action} */
function resumption({ saga: id }) {
  return {
    title: `Resume ${id}?`,
    verb: 'Resume',
    isDestructive: true,
    done: `Resumed saga ${id}.`,
    consequence: FORWARD,
    command: () => cli('saga resume', [id]),
    run: () => change(`/v1/sagas/${id}/resume`),
  };
}

/** @param {Saga} saga @returns {Action} */
function cancellation({ saga: id, restored }) {
  return {
    title: `Cancel ${id}?`,
    verb: 'Cancel the saga',
    isDestructive: true,
    done: `Cancelled saga ${id}.`,
    consequence: restored
      ? `${RESTORED} So all steps before the pivot are compensated. ` +
        'Cancel the saga only if no service has executed its pivot, which cannot be compensated.'
      : 'No further step begins, and all steps so far are compensated.',
    command: () => cli('saga cancel', [id]),
    run: () => change(`/v1/sagas/${id}/cancel`),
  };
}

/** @param {Saga} saga @param {string} step @returns {Action} */
function approval(saga, step) {
  const hasAction = saga.plan.some(({ name, action }) => name === step && action);
  return {
    title: `Approve the step ${step}?`,
    verb: 'Approve',
    done: `Approved step ${step}.`,
    consequence: 'The saga continues as soon as the earlier steps are done.',
    fields: hasAction ? [] : [{ name: 'value', label: 'A value as JSON, if later steps need one' }],
    command: ({ value }) => cli('saga approve', [saga.saga], { step, output: value }),
    run: ({ value }) => change(`${stepPath(saga, step)}/approve`, value ? { value: parsed(value) } : {}),
  };
}

/** @param {Saga} saga @param {string} step @returns {Action} */
function refusal(saga, step) {
  return {
    title: `Refuse the step ${step}?`,
    verb: 'Refuse',
    isDestructive: true,
    done: `Refused step ${step}.`,
    consequence: 'All steps so far are compensated.',
    fields: [{ name: 'why', label: 'Reason', required: true }],
    command: ({ why }) => cli('saga refuse', [saga.saga], { step, why }),
    run: ({ why }) => change(`${stepPath(saga, step)}/refuse`, { why }),
  };
}

/** @param {Saga} saga @param {string} step @returns {Action} */
function skipping(saga, step) {
  return {
    title: `Skip the wait of ${step}?`,
    verb: 'Skip the wait',
    isDestructive: true,
    done: `Skipped the wait of step ${step}.`,
    consequence: 'Its time is up now: a timer ends, and an approval misses its deadline.',
    command: () => cli('saga skip-wait', [saga.saga], { step }),
    run: () => change(`${stepPath(saga, step)}/skip-wait`),
  };
}

/** @param {Saga} saga @param {string} step @returns {Action} */
function retry(saga, step) {
  const what = saga.steps.find(({ name }) => name === step).compensating ? 'compensation' : 'action';
  return {
    title: `Retry the step ${step}?`,
    verb: 'Retry',
    done: `The ${what} of ${step} has succeeded.`,
    consequence: `Its ${what} is sent to the service now.${saga.restored ? ` ${FORWARD}` : ''}`,
    command: () => cli('saga retry', [saga.saga], { step }),
    async run() {
      await change(`${stepPath(saga, step)}/resume`);
      const result = await resultOfRetry(saga.saga, step).catch(() => undefined);
      if (!result) return notice('info', `The ${what} has no result yet.`, 'The history will show it.');
      if (result.event === 'failed') return notice('bad', `The ${what} has failed again.`, result.why);
    },
  };
}

/** Waits briefly for the result of the latest retry. @param {string} id @param {string} step */
async function resultOfRetry(id, step) {
  for (let polls = 0; polls < RESULT_POLLS_MAX; polls++) {
    /** @type {Saga} */ const { history } = await get(`/v1/sagas/${id}`, { wait: `${RESULT_POLL_MS}ms` });
    const result = history
      .slice(history.findLastIndex(({ event }) => event === 'intervened'))
      .find((it) => it.step === step && ['failed', 'done', 'undone'].includes(it.event));
    if (result) return result;
  }
}

/** @param {Saga} saga @param {string} step @returns {Action} */
function resolution(saga, step) {
  const results = Object.entries({
    done: 'done: it has taken effect, so continue',
    undone: 'undone: it has no effect (any more), so compensate the others',
  }).filter(([result]) => possible(saga, step).includes(`resolve --${result}`));
  const choices = Object.fromEntries([['', 'Choose…'], ...results]);
  const output = { name: 'output', label: 'Its output as JSON, if it is done and later steps need one' };
  return {
    title: `Resolve the step ${step}?`,
    verb: 'Resolve',
    confirmation: saga.saga,
    done: `Resolved step ${step}.`,
    consequence:
      'The step ends without its service. ' +
      'Synod cannot check your answer, and a wrong one loses or repeats work. ' +
      'Look at the service’s data first, and make sure that it executes no late request.',
    fields: [
      { name: 'as', label: 'At the service, the step is', required: true, choices },
      ...(choices.done ? [output] : []),
    ],
    command: ({ as, output }) =>
      cli('saga resolve', [saga.saga], {
        step,
        done: as === 'done',
        undone: as === 'undone',
        output: as === 'done' && output,
      }),
    run: ({ as, output }) =>
      change(`${stepPath(saga, step)}/resolve`, {
        as,
        output: as === 'done' && output ? parsed(output) : undefined,
      }),
  };
}

/** Parses JSON, and refuses numbers that would lose digits. @param {string} text */
function parsed(text) {
  const value = JSON.parse(text);
  if (/[\d.]{16}/.test(text.replace(/"(?:[^"\\]|\\.)*"/g, '')))
    throw new Error('A number has more than 15 digits. Use the command instead.');
  return value;
}
