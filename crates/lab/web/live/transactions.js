// @ts-check
/** Transactions and sagas of the live cluster: their states, their locks, and manual resolution. */

import { Accounts } from './accounts.js';
import { byId, h, keep } from '../shell/dom.js';
import { askMember, demandOfMember, part, poll, why } from './members.js';

/**
 * @typedef {{participant:string, key:string}} Lock
 * @typedef {{id:string, state:string, role?:string, participants:string[], 'waits-for'?:string[],
 * locks:Lock[], 'age-ms':number, 'in-doubt':boolean, damage?:boolean, branches?:{participant:string,
 * state:string, here?:string, decided?:string}[]}} Txn
 * @typedef {{name:string, service:string, state:string, output?:any, attempts?:number}} Step
 * @typedef {{saga:string, name:string, state:string, why?:string, steps?:Step[]}} Saga
 */

const POLL_MS = 1000;
/** Interval at which the ages are updated. */
const TICK_MS = 200;
/** Maximum number of rows in each table. */
const ROWS_MAX = 50;

const MEANS = /** @type {Record<string, string>} */ ({
  open: 'the work is in progress',
  preparing: 'the participants vote',
  alone: 'the only participant decides',
  committing: 'the decision is made, and the participants are being informed',
  prepared: 'it has voted yes, and waits for the decision',
  'by-hand': 'it was resolved manually, and the coordinator has not confirmed the decision yet',
  damaged: 'it was resolved manually, and the coordinator had decided otherwise',
});
const SIGNS = /** @type {Record<string, string>} */ ({
  pending: '·',
  started: '…',
  running: '…',
  done: '✓',
  refused: '✗',
  undoing: '↶',
  compensating: '↶',
  undone: '↩',
  compensated: '↩',
  paused: '‖',
  skipped: '–',
});

export class Transactions {
  /**
   * @param {HTMLElement} panel
   * @param {{cluster:() => any, complain:(why:string) => void, say:(text:string) => void}} does
   */
  constructor(panel, does) {
    this.does = does;
    this.stand = { transactions: '', sagas: '' };
    this.state = h('p', { class: 'quiet-text', role: 'status', text: 'Loading…' });
    this.rows = h('tbody');
    this.table = h(
      'table',
      { class: 'txn-table', hidden: true },
      h('caption', { class: 'unseen', text: 'Open transactions' }),
      h(
        'thead',
        {},
        h(
          'tr',
          {},
          ...['transaction', 'participants', 'locks', 'age'].map((text) => h('th', { scope: 'col', text })),
        ),
      ),
      this.rows,
    );
    this.sagas = h('div', { class: 'sagas' });
    this.sagaState = h('p', { class: 'quiet-text' });
    const moves = h('section', { class: 'moves', 'aria-label': 'Transfers' });
    this.accounts = new Accounts(moves, {
      complain: does.complain,
      say: does.say,
      can: (verb) => !!does.cluster()?.actions.includes(verb),
      changed: () => {
        this.load();
      },
    });
    panel.append(
      h('h3', { text: 'Open transactions' }),
      this.state,
      this.table,
      h('h3', { text: 'Transfer money' }),
      moves,
      h('h3', { text: 'Sagas' }),
      this.sagaState,
      this.sagas,
    );
    this.refresh = poll(
      panel,
      () => !!does.cluster(),
      POLL_MS,
      () => this.load(),
    );
    setInterval(() => {
      if (!panel.hidden) tick(panel);
    }, TICK_MS);
  }

  async load() {
    await Promise.all([this.loadSpaces(), this.loadTransactions(), this.loadSagas()]);
  }

  /**
   * Reads the balances again if the transactions or sagas have changed. @param {'transactions'|'sagas'} what
   * @param {string} now
   */
  note(what, now) {
    if (this.stand[what] === now) return;
    this.stand[what] = now;
    this.accounts.look();
  }

  async loadSpaces() {
    const [own, others] = await Promise.all([
      list('/v1/keyspaces', 'keyspaces'),
      list('/v1/participants', 'participants'),
    ]);
    if (own.why || others.why) return;
    const onLog = own.items.filter(({ model }) => model === 'linearizable' || model === 'sequential');
    this.accounts.show([...onLog, ...others.items.filter(({ kind }) => kind === 'cluster')]);
  }

  async loadTransactions() {
    const listed = await list('/v1/transactions', 'transactions');
    const all = listed.items.slice(0, ROWS_MAX).map((/** @type {any} */ one) => /** @type {Txn} */ (one));
    this.note(
      'transactions',
      all
        .filter((one) => one['in-doubt'])
        .map((one) => one.id)
        .join(),
    );
    const doubt = all.filter((one) => one['in-doubt']).length,
      byHand = all.filter(({ state }) => state === 'by-hand' || state === 'damaged').length;
    this.state.textContent =
      listed.why ??
      (all.length === 0
        ? 'There are no open transactions.'
        : [
            `${all.length - byHand} open`,
            doubt && `${doubt} in doubt, which keep their locks until they learn the decision`,
            byHand && `${byHand} resolved manually`,
            listed.items.length > all.length && `only the first ${all.length} are shown`,
          ]
            .filter(Boolean)
            .join('; ') + '.');
    this.table.hidden = all.length === 0;
    keepFocus(this.rows, () =>
      keep(
        this.rows,
        all,
        (one) => JSON.stringify(one, (key, value) => (key === 'age-ms' ? 0 : value)),
        (one) => this.row(one),
      ),
    );
    all.forEach((one, i) => age(this.rows.children[i], one));
    tick(this.rows);
  }

  /** @param {Txn} one */
  row(one) {
    const { id, state, role, participants, locks, branches = [], 'in-doubt': isInDoubt } = one,
      awaited = one['waits-for'] ?? [],
      names = [...new Set([...participants, ...awaited])];
    const damage = branches
      .filter((branch) => branch.state === 'damaged')
      .map(({ participant, here, decided }) => {
        const title = 'The transaction is no longer atomic. Compare the data and repair it.',
          text = `! not atomic: ${here} at ${participant}, but the decision was ${decided}`;
        return h('strong', { class: 'in-doubt', title, text });
      });
    const resolve = { 'data-resolve': id, text: 'Resolve…', onclick: () => this.resolve(one) };
    const name = h(
      'th',
      { scope: 'row' },
      h('code', { text: id }),
      h('span', { class: 'txn-state', text: state, title: MEANS[state] ?? '' }),
      role && h('small', { text: role }),
      isInDoubt && h('strong', { class: 'in-doubt', text: '? in doubt' }),
      ...damage,
      isInDoubt && h('button', { type: 'button', class: 'soft violation', ...resolve }),
    );
    const waits = () => h('small', { text: ' … awaited', title: 'The transaction waits for its answer.' }),
      who = names.map((name) => h('li', {}, name, awaited.includes(name) && waits())),
      data = { 'data-txn': id, 'data-doubt': String(!!isInDoubt), class: isInDoubt ? 'doubt' : '' };
    return h(
      'tr',
      data,
      name,
      h('td', { 'data-label': 'participants' }, h('ul', {}, ...who)),
      h('td', { 'data-label': 'locks' }, locks.length ? h('ul', {}, ...locks.map(lock)) : 'none'),
      h('td', { 'data-label': 'age' }, h('span', { class: 'age' })),
    );
  }

  /** Opens the dialog for manual resolution. @param {Txn} one */
  resolve({ id, locks, participants }) {
    const dialog = byId('resolve'),
      names = [...new Set([...locks.map(({ participant }) => participant), ...participants])],
      who = h('select', { id: 'resolve-who' }, ...names.map((text) => h('option', { text }))),
      says = h('p', { class: 'warning', role: 'alert', hidden: true });
    const decision = () => dialog.querySelector('input[name=decision]:checked')?.value;
    const ready = () => {
      does.disabled = !decision() || !sure.checked;
    };
    const send = async () => {
      const body = {
        participant: who.value,
        decision: decision(),
        'i-know-that-this-can-break-atomicity': true,
      };
      does.disabled = true;
      try {
        const said = await demandOfMember({
          method: 'POST',
          path: `/v1/transactions/${part(id)}/resolve`,
          body,
        });
        dialog.close();
        this.does.complain(said.body?.warning ?? `${who.value} was told to ${body.decision} ${id}.`);
        await this.load();
      } catch (error) {
        says.textContent = /** @type {Error} */ (error).message;
        says.hidden = false;
        ready();
      }
    };
    const sure = h('input', { type: 'checkbox', id: 'resolve-sure', onchange: ready }),
      button = {
        class: 'soft violation',
        text: 'Resolve',
        disabled: true,
        'data-do': 'resolve',
        onclick: send,
      },
      does = h('button', { type: 'button', ...button }),
      cancel = { class: 'primary', text: 'Cancel', autofocus: true, onclick: () => dialog.close() };
    const choice = (/** @type {string} */ value) => {
      const input = h('input', { type: 'radio', name: 'decision', value, onchange: ready });
      return h('label', { class: 'check' }, input, ` ${value}`);
    };
    const choices = { class: 'decisions', role: 'radiogroup', 'aria-label': 'Decision' };
    dialog.replaceChildren(
      h('h2', { id: 'resolve-title', text: `Resolve ${id} manually?` }),
      ...RISKS.map(([kind, text]) => h('p', { class: kind, text })),
      h('label', { class: 'field' }, 'Participant', who),
      h('div', choices, choice('commit'), choice('abort')),
      h('label', { class: 'check wraps' }, sure, ' I know that this can break atomicity'),
      says,
      h('div', { class: 'verb-list dialog-verbs' }, h('button', { type: 'button', ...cancel }), does),
    );
    dialog.showModal();
  }

  async loadSagas() {
    const listed = await list(`/v1/sagas?limit=${ROWS_MAX}`, 'sagas');
    /** @type {Saga[]} */ const all = listed.items;
    this.sagaState.textContent =
      listed.why ??
      (all.length
        ? ''
        : 'There are no sagas yet. A saga executes its steps one after the other. If a step fails, it ' +
          'undoes the earlier ones in reverse order. Start one above, or with synod saga run FILE.');
    this.note(
      'sagas',
      all.map((one) => `${one.saga} ${(one.steps ?? []).map((step) => step.state).join()}`).join(),
    );
    keepFocus(this.sagas, () =>
      keep(
        this.sagas,
        all,
        (one) => JSON.stringify(one),
        (one) => this.saga(one),
      ),
    );
  }

  /** @param {Saga} one */
  saga(one) {
    const { saga: id, name, state, why: reason, steps = [] } = one,
      paused = pausedSteps(one),
      canCancel = !['done', 'compensated', 'compensating'].includes(state);
    const head = h(
      'h4',
      {},
      name,
      h('code', { text: id }),
      h('span', { class: `saga-state ${state}`, text: state }),
    );
    const cancel = {
      text: 'Cancel',
      'aria-label': `Cancel ${id}`,
      'data-cancel': id,
      title: 'Undoes the finished steps in reverse order. Not possible after the pivot step has started.',
      onclick: () => this.tell(`/v1/sagas/${part(id)}/cancel`, `${id} will be undone.`),
    };
    return h(
      'article',
      { class: 'saga', 'data-saga': id, 'data-state': state },
      head,
      reason && h('p', { class: 'quiet-text', text: reason }),
      h('ol', { class: 'saga-steps' }, ...steps.map((step) => this.step(id, step, paused.includes(step)))),
      canCancel && h('button', { type: 'button', class: 'soft', ...cancel }),
    );
  }

  /** @param {string} saga @param {Step} step @param {boolean} isPaused */
  step(saga, { name, service, state, attempts = 0 }, isPaused) {
    const shown = isPaused ? 'paused' : state,
      path = `/v1/sagas/${part(saga)}/steps/${part(name)}/resume`;
    const resume = {
      text: 'Resume',
      'aria-label': `Resume ${name} of ${saga}`,
      'data-resume': `${saga}/${name}`,
      onclick: () => this.tell(path, `${name} continues.`),
    };
    return h(
      'li',
      { class: `saga-step ${shown}`, 'data-step': name },
      h('b', { 'aria-hidden': 'true', text: SIGNS[shown] ?? '' }),
      h('strong', { text: name }),
      h('span', { text: service }),
      h('small', { text: `${shown}${attempts > 1 ? `, ${attempts} attempts` : ''}` }),
      isPaused && h('button', { type: 'button', class: 'soft', ...resume }),
    );
  }

  /** @param {string} path @param {string} done */
  async tell(path, done) {
    try {
      await demandOfMember({ method: 'POST', path });
      this.does.say(done);
      await this.load();
    } catch (error) {
      this.does.complain(/** @type {Error} */ (error).message);
    }
  }
}

/** Text of the dialog for manual resolution: class and sentence. */
const RISKS = [
  [
    '',
    'A participant in doubt has voted to commit, and does not know the decision. It keeps its locks. It ' +
      'may not decide alone, because the coordinator may have decided and informed others.',
  ],
  [
    'warning',
    'Your decision can differ from that of the other participants. Then one half of the transaction ' +
      'happens and the other does not: money is lost or created. This is reported here and in the log, but ' +
      'not repaired.',
  ],
  [
    '',
    'It is safer to restart the machine that the transaction waits for. The participant then learns the ' +
      'decision. Decide manually only if the coordinator is lost for good. If anybody knows its decision, ' +
      'use the same one.',
  ],
];

/** @param {Lock} lock */
function lock({ participant, key }) {
  const text = typeof key === 'string' ? key : JSON.stringify(key);
  return h(
    'li',
    {},
    h('span', { class: 'lock', 'aria-hidden': 'true' }),
    `${participant}: `,
    h('code', { text }),
  );
}

/**
 * Returns the steps that wait for a person. If no step says so, it is the next one of a paused saga.
 * @param {Saga} saga @returns {Step[]}
 */
export function pausedSteps({ state, steps = [] }) {
  const told = steps.filter((step) => step.state === 'paused');
  if (told.length || state !== 'paused') return told;
  return steps.filter((step) => ['pending', 'started', 'undoing'].includes(step.state)).slice(0, 1);
}

/** @param {string} path @param {string} field @returns {Promise<{items:any[], why:string|null}>} */
async function list(path, field) {
  try {
    const said = await askMember({ path });
    if (said.status === 404)
      return { items: [], why: `${said.at} does not support them. It may run an older version.` };
    if (said.status >= 300) return { items: [], why: why(said) };
    return { items: said.body[field] ?? [], why: null };
  } catch (error) {
    return { items: [], why: /** @type {Error} */ (error).message };
  }
}

/** Redraws a box and keeps the focus on the same button. @param {HTMLElement} box @param {() => void} draw */
function keepFocus(box, draw) {
  const at = box.contains(document.activeElement)
    ? /** @type {HTMLElement} */ (document.activeElement)
    : null;
  const found = at && ['data-resolve', 'data-cancel', 'data-resume'].find((name) => at.hasAttribute(name));
  draw();
  if (found && !at.isConnected)
    /** @type {HTMLElement|null} */ (
      box.querySelector(`[${found}="${CSS.escape(at.getAttribute(found) ?? '')}"]`)
    )?.focus();
}

/** @param {any} row @param {Txn} one */
function age(row, one) {
  const el = row?.querySelector('.age');
  if (el) el.since = performance.now() - one['age-ms'];
}

/** @param {Element} box */
function tick(box) {
  for (const el of /** @type {Iterable<any>} */ (box.querySelectorAll('.age'))) {
    const ms = performance.now() - el.since;
    el.textContent =
      ms < 60_000
        ? `${(ms / 1000).toFixed(1)} s`
        : `${Math.floor(ms / 60_000)} min ${Math.floor((ms % 60_000) / 1000)} s`;
  }
}
