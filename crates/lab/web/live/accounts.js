// @ts-check
/** Transfers of money between two accounts, as a transaction or as a saga. */

import { h, keep, put, update } from '../shell/dom.js';
import { addLine, finish } from './answers.js';
import { act } from './live.js';
import { askMember, demandOfMember, part, why } from './members.js';

/** @typedef {{name:string, kind?:string}} Space @typedef {{space:string, key:string}} Account */

/** Accounts that the page creates first. */
const BANKS = [
  { space: 'bank1', key: 'alice', value: '100' },
  { space: 'bank2', key: 'bob', value: '0' },
];
/** The keyspace that the demo can add in a second cluster. */
const SECOND = 'bank3';
/** Maximum number of outcomes on the page. */
const OUTCOMES_MAX = 12;
const ROUTES = /** @type {Record<string, string>} */ ({
  'one-entry': 'one log entry, because both accounts are in one cluster',
  'two-phase': 'two-phase commit, because the accounts are in two clusters',
});

export class Accounts {
  /**
   * @param {HTMLElement} box
   * @param {{complain:(why:string) => void, say:(text:string) => void, changed:() => void,
   * can:(verb:string) => boolean}} does
   */
  constructor(box, does) {
    this.does = does;
    /** @type {Space[]} */ this.spaces = [];
    /** True if the balances must be read again. */ this.unread = false;
    /** True if the user has chosen the accounts. */ this.touched = false;
    /** The current request. @type {Promise<any>} */ this.turn = Promise.resolve();
    /** The next read of the balances, if it has not begun. @type {Promise<void>|null} */ this.waiting = null;
    const key = (/** @type {string} */ id, /** @type {string} */ value) =>
      h('input', {
        id,
        value,
        maxlength: 200,
        autocomplete: 'off',
        autocapitalize: 'off',
        spellcheck: 'false',
        onchange: () => this.look(),
      });
    const space = (/** @type {string} */ id) => h('select', { id, onchange: () => this.look() });
    this.from = { space: space('move-from'), key: key('move-from-key', BANKS[0].key) };
    this.to = { space: space('move-to'), key: key('move-to-key', BANKS[1].key) };
    this.amount = h('input', {
      id: 'move-amount',
      value: '30',
      inputmode: 'numeric',
      maxlength: 15,
      autocomplete: 'off',
    });
    this.person = h('input', { type: 'checkbox', id: 'move-person' });
    this.sums = h('p', { class: 'sums', role: 'status' });
    this.outcomes = h('ol', {
      class: 'answers-list',
      'aria-live': 'polite',
      'aria-label': 'Transfers, latest first',
    });
    /** Chosen accounts that do not exist. @type {{space:string, key:string, value:string}[]} */
    this.missing = [];
    this.firstSays = h('p', { class: 'quiet-text' });
    this.opens = h('button', {
      type: 'button',
      class: 'verb',
      'data-do': 'open-banks',
      onclick: () => this.open(),
    });
    this.first = h('div', { class: 'first-spaces', hidden: true }, this.firstSays, this.opens);
    this.adds = h('button', {
      type: 'button',
      class: 'verb',
      'data-do': 'add-bank',
      text: 'Add a bank in a second cluster',
      title: 'Starts another cluster. Transfers to its bank need two-phase commit.',
      onclick: () => this.addBank(),
    });
    const account = (/** @type {string} */ text, /** @type {{space:any, key:any}} */ one) =>
      h(
        'fieldset',
        { class: 'account' },
        h('legend', { text }),
        one.space,
        h('label', { class: 'unseen', for: one.key.id, text: `account, ${text.toLowerCase()}` }),
        one.key,
      );
    this.from.space.setAttribute('aria-label', 'keyspace, from');
    this.to.space.setAttribute('aria-label', 'keyspace, to');
    this.form = h(
      'form',
      {
        class: 'ask-form',
        hidden: true,
        onsubmit: (/** @type {Event} */ e) => {
          e.preventDefault();
          this.transact();
        },
      },
      h(
        'div',
        { class: 'accounts' },
        account('From', this.from),
        account('To', this.to),
        h('label', { class: 'field' }, 'Amount', this.amount),
      ),
      h(
        'div',
        { class: 'verb-list' },
        h('button', { class: 'verb', 'data-do': 'transact', text: 'Transfer in a transaction' }),
        h('button', {
          type: 'button',
          class: 'verb',
          'data-do': 'begin-saga',
          text: 'Transfer in a saga',
          title: 'Withdraws, then deposits. If the deposit fails, it undoes the withdrawal.',
          onclick: () => this.beginSaga(),
        }),
        h(
          'label',
          { class: 'check wraps' },
          this.person,
          ' the saga waits for your approval before the deposit',
        ),
        this.adds,
      ),
      this.sums,
      this.outcomes,
    );
    box.append(this.form, this.first);
  }

  /** @param {Space[]} spaces */
  show(spaces) {
    const fresh = spaces.some(({ name }) => !this.spaces.some((one) => one.name === name)),
      hasSecond = spaces.some(({ name }) => name === SECOND);
    this.adds.hidden = hasSecond || !this.does.can('add-bank');
    this.spaces = spaces;
    this.drawFirst();
    this.form.hidden = spaces.length === 0;
    for (const [i, { space }] of [this.from, this.to].entries()) {
      const chosen = space.value;
      keep(
        space,
        spaces,
        ({ name }) => name,
        ({ name }) => h('option', { text: name }),
      );
      const wanted =
        chosen && spaces.some(({ name }) => name === chosen) && !(fresh && !this.touched)
          ? chosen
          : ((spaces.find(({ name }) => name === BANKS[i].space) ?? spaces[Math.min(i, spaces.length - 1)])
              ?.name ?? '');
      if (space.value !== wanted) space.value = wanted;
    }
    if (hasSecond && this.adds.disabled) {
      this.adds.disabled = false;
      this.touched = true;
      this.to.space.value = SECOND;
      this.look().then(() => this.open());
    } else if (fresh || this.unread) this.look();
  }

  /** Starts the second cluster. Its bank is chosen as soon as it is listed. */
  async addBank() {
    this.adds.disabled = true;
    try {
      await act({ do: 'add-bank' });
      this.does.say(`The cluster of ${SECOND} starts.`);
    } catch (error) {
      this.adds.disabled = false;
      this.does.complain(/** @type {Error} */ (error).message);
    }
  }

  /** Creates the missing keyspaces and accounts. */
  async open() {
    this.opens.disabled = true;
    try {
      const fresh = this.spaces.length < 2,
        accounts = fresh ? BANKS : this.missing;
      if (fresh)
        for (const { space } of BANKS)
          await demandOfMember({
            method: 'PUT',
            path: `/v1/keyspaces/${part(space)}`,
            body: { model: 'linearizable' },
          });
      for (const { space, key, value } of accounts) {
        const ended = await this.inTurn(() =>
          this.run([
            { participant: space, work: [{ expect: { key, value: null } }, { put: { key, value } }] },
          ]),
        );
        if (ended.decision !== 'commit' && !fresh)
          this.does.complain(`${space}/${key} was not created: ${ended.why ?? 'unknown reason'}.`);
      }
      this.does.changed();
    } catch (error) {
      this.does.complain(/** @type {Error} */ (error).message);
    }
    await this.look();
    this.opens.disabled = false;
  }

  drawFirst() {
    const fresh = this.spaces.length < 2,
      named = this.missing.map(({ space, key, value }) => `${space}/${key} with ${value}`).join(' and ');
    this.first.hidden = !fresh && !this.missing.length;
    put(this.firstSays, {
      text: fresh
        ? 'An account is a key in a keyspace. A transfer changes both accounts, or neither. Within a ' +
          'cluster it is one log entry. Between two clusters it needs two-phase commit.'
        : 'This account does not exist. Transfers with it are refused.',
    });
    put(this.opens, { text: fresh ? 'Create two banks, with 100 at the first' : `Create ${named}` });
  }

  /** @param {any[]} branches */
  async run(branches) {
    return (await demandOfMember({ method: 'POST', path: '/v1/transactions', body: { branches } })).body;
  }

  /** @returns {{from:Account, to:Account, amount:number}|null} */
  asked() {
    const account = (/** @type {{space:any, key:any}} */ one) => ({
      space: one.space.value,
      key: one.key.value.trim(),
    });
    const from = account(this.from),
      to = account(this.to),
      amount = Number(this.amount.value.trim());
    if (!from.key || !to.key) {
      this.does.complain('Enter the names of both accounts.');
      return null;
    }
    if (!Number.isSafeInteger(amount) || amount <= 0) {
      this.does.complain(`“${this.amount.value}” is not an amount. Enter a whole number above 0.`);
      return null;
    }
    if (from.space === to.space && from.key === to.key) {
      this.does.complain('Both accounts are the same. Choose another one.');
      return null;
    }
    this.touched = true;
    return { from, to, amount };
  }

  /** One transaction: both balances change, or none. */
  async transact() {
    const asked = this.asked();
    if (!asked) return;
    const { from, to, amount } = asked,
      take = { add: { key: from.key, by: -amount, 'at-least': 0 } },
      give = { add: { key: to.key, by: amount } };
    const branches =
      from.space === to.space
        ? [{ participant: from.space, work: [take, give] }]
        : [
            { participant: from.space, work: [take] },
            { participant: to.space, work: [give] },
          ];
    const line = this.line(`${from.space}/${from.key} → ${to.space}/${to.key}: ${amount}`),
      sent = performance.now();
    try {
      const ended = await this.inTurn(() => this.run(branches)),
        ms = Math.max(1, Math.round(performance.now() - sent)),
        by = ROUTES[ended.route] ?? ended.route;
      if (ended.decision === 'commit') finish(line, 'good', `committed, ${ms} ms`, `by ${by}`);
      else finish(line, 'bad', `aborted, no money moved: ${ended.why ?? 'unknown reason'}`, '');
    } catch (error) {
      finish(line, 'bad', /** @type {Error} */ (error).message, '');
    }
    this.does.changed();
    await this.look();
  }

  /** Starts a saga: two steps, each with a compensation. */
  async beginSaga() {
    const asked = this.asked();
    if (!asked) return;
    const { from, to, amount } = asked,
      add = (/** @type {string} */ key, /** @type {number} */ by, /** @type {any} */ more = {}) => ({
        ops: [{ add: { key, by, ...more } }],
      });
    const steps = [
      {
        name: 'take',
        service: from.space,
        action: add(from.key, -amount, { 'at-least': 0 }),
        compensation: add(from.key, amount),
      },
      {
        name: 'give',
        service: to.space,
        action: add(to.key, amount),
        compensation: add(to.key, -amount),
        after: ['take'],
        ...(this.person.checked ? { 'waits-for-person': true } : {}),
      },
    ];
    const line = this.line(`saga, ${from.space}/${from.key} → ${to.space}/${to.key}: ${amount}`);
    try {
      const said = await demandOfMember({
        method: 'POST',
        path: '/v1/sagas',
        body: { name: 'transfer', steps },
      });
      finish(
        line,
        'good',
        `started as ${said.body.saga}`,
        'Between its steps, the money is in neither account.',
      );
    } catch (error) {
      finish(line, 'bad', /** @type {Error} */ (error).message, '');
    }
    this.does.changed();
    await this.look();
  }

  /**
   * Runs requests one after the other, so that an old answer never replaces a new one. @template T
   * @param {() => Promise<T>} does @returns {Promise<T>}
   */
  inTurn(does) {
    const mine = this.turn.then(does);
    this.turn = mine.catch(() => {});
    return mine;
  }

  /** Reads both balances in one transaction. */
  look() {
    this.waiting ??= this.inTurn(() => {
      this.waiting = null;
      return this.lookOnce();
    });
    return this.waiting;
  }

  async lookOnce() {
    const of = [this.from, this.to]
      .map(({ space, key }) => ({ space: space.value, key: key.value.trim() }))
      .filter(({ space, key }) => space && key);
    if (of.length < 2 || (of[0].space === of[1].space && of[0].key === of[1].key)) {
      this.unread = false;
      update(this.sums, '');
      return;
    }
    this.unread = true;
    const names = [...new Set(of.map(({ space }) => space))];
    const branches = names.map((participant) => ({
      participant,
      work: of.filter(({ space }) => space === participant).map(({ key }) => ({ get: { key } })),
    }));
    const said = await askMember({ method: 'POST', path: '/v1/transactions', body: { branches } }).catch(
      (error) => ({ at: '', status: 0, body: error.message, session: null }),
    );
    if (said.status !== 200) {
      update(this.sums, said.status ? why(said) : said.body);
      return;
    }
    if (said.body.decision !== 'commit') {
      const why = said.body.why ?? 'an account is locked';
      update(this.sums, `The balances cannot be read now: ${why}.`);
      return;
    }
    const held = of.map(
      ({ space }, i) =>
        said.body.answers[space]?.[of.slice(0, i).filter((one) => one.space === space).length] ?? null,
    );
    this.unread = false;
    this.missing = of.flatMap((one, i) => (held[i] === null ? [{ ...one, value: i ? '0' : '100' }] : []));
    this.drawFirst();
    const sum = held.reduce((total, value) => total + Number(value ?? 0), 0);
    update(
      this.sums,
      ...of.flatMap(({ space, key }, i) => [
        h(
          'span',
          { class: 'sum', 'data-account': `${space}/${key}` },
          `${space}/${key} `,
          h('strong', { text: held[i] ?? 'no account' }),
        ),
      ]),
      h('span', { class: 'sum' }, 'total ', h('strong', { text: String(sum) })),
    );
  }

  /** @param {string} text */
  line(text) {
    return addLine(this.outcomes, OUTCOMES_MAX, text);
  }
}
