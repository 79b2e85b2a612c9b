// @ts-check
/** A history and the checker's verdicts on it. The operations can be edited, and the verdicts follow. */

import { Bars } from '../drawings/bars.js';
import { h, put, update } from '../shell/dom.js';
import { pushAddress } from '../shell/past.js';
import { request } from '../data/request.js';
import { EXAMPLES, called, exactly, fromAddress, heard, toLines } from '../data/histories.js';
import { partsOf, readAddress, unpack } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { sentence } from '../data/words.js';
import { USUAL_NS, fieldsOf } from './form.js';
import { addressOf, fileOf } from './link.js';

/**
 * @typedef {import('../data/histories.js').Held} Held
 * @typedef {import('../data/histories.js').Operation} Operation
 */
/**
 * @typedef {{model:string, verdict:'yes'|'no'|'unknown', words:string, order?:number[], operations?:number[],
 * minimal?:boolean, because?:{from:number, to:number, why:string}[], 'follows-from'?:string}} Finding
 */
/**
 * @typedef {{name:string, model:string, version:number, anew:string|null, blind:boolean, verdict:string,
 * weaker:number}} Promised
 */
/**
 * @typedef {Held & {judgement:{object:string, operations:number, strongest:string[], models:Finding[]}}}
 * Judged
 */

const LEVELS = ['linearizable', 'sequential', 'causal', 'eventual'];
const MEANS = /** @type {Record<string, string>} */ ({
  linearizable:
    'All operations take effect in one order, which agrees with real time. There are no stale reads.',
  sequential:
    'All operations take effect in one order. It keeps each client’s own order, but can differ from real ' +
    'time.',
  causal: 'Effects never appear before their causes. Unrelated writes can appear in any order.',
  eventual: 'Reads return written values. When writes stop, all replicas become equal.',
});
/** Interval at which a growing history is requested, in milliseconds. */
const LIVE_MS = 700;
const SIGN = { yes: '✓', no: '✗', unknown: '?' },
  KIND = { yes: 'good', no: 'bad', unknown: 'open' },
  SAYS = { yes: 'holds', no: 'violated', unknown: 'not decided' };
/** Maximum number of cards if the object does not have the four usual levels. */
const CARDS_MAX = 6;
/** Maximum number of reasons that are listed. */
const REASONS_MAX = 12;
/** Bytes of a file that are sent: one more than the checker's limit, so that it can refuse a larger file. */
const SENT_BYTES_MAX = 2 ** 24 + 1;
const DAMAGED = 'This link is damaged';

export class Verdicts {
  /**
   * @param {HTMLElement} box
   * @param {{showError:(why:string) => void, announce:(text:string) => void, tip:any}} callbacks
   */
  constructor(box, callbacks) {
    this.box = box;
    this.callbacks = callbacks;
    this.asked = 0;
    this.busy = false;
    this.again = false;
    /** @type {Judged|null} */ this.judged = null;
    /** @type {Held|null} */ this.held = null;
    /** The level whose order or contradiction is drawn. @type {string|null} */ this.level = null;
    /** @type {number|null} */ this.selected = null;
    /** Description of where the history comes from. */ this.source = '';
    /** @type {typeof EXAMPLES[0]|null} */ this.example = null;
    /** The live keyspace that the page follows. @type {Promised|null} */ this.promise = null;
    /** Name of the history's file; empty if it has none. */ this.fileName = '';
    /** The checker's reason for refusing the history, or an edit of it. */ this.refusal = '';
    /** Resolves when the address has followed the latest change. */ this.remembered = Promise.resolve();
    /** @type {Bars|null} */ this.bars = null;
    /** Address for which the live histories were listed last. */ this.listed = '';
    this.head = h('header', { class: 'page-head' });
    this.attempt = h('p', { class: 'attempt' });
    this.kept = h('nav', { class: 'kept', 'aria-label': 'Live histories', hidden: true });
    this.promised = h('p', { class: 'promised', role: 'status', hidden: true });
    this.picture = h('section', { class: 'bar-box', 'aria-label': 'History' });
    this.form = h('section', { class: 'bar-form', 'aria-label': 'Selected operation' });
    this.verdicts = h('section', { class: 'levels', 'aria-label': 'Verdicts', 'aria-live': 'polite' });
    this.because = h('section', { class: 'because' });
    this.examples = h('ul', { class: 'example-list' });
    this.dropping();
  }

  /** Lets the user drop a file on the page. */
  dropping() {
    const { box } = this,
      over = (/** @type {boolean} */ is) => box.classList.toggle('dropping', is);
    box.ondragover = (e) => {
      e.preventDefault();
      over(true);
    };
    box.ondragleave = () => over(false);
    box.ondrop = (e) => {
      e.preventDefault();
      over(false);
      const file = e.dataTransfer?.files[0];
      if (file) this.file(file);
    };
  }

  /**
   * Opens the history of an address: an example, an edited history, a run, or a live keyspace.
   * @param {string} fragment
   */
  async open(fragment) {
    const { told } = partsOf(fragment),
      ticket = ++this.asked;
    this.forget();
    const live = told.get('live');
    if (live === '') return this.fromLive(ticket);
    if (live !== undefined) return this.fromKeyspace(decodeURIComponent(live), ticket);
    if (told.has('s')) return this.fromRun(readAddress(fragment), ticket);
    if (told.has('file')) return this.fromLink(unpack(told.get('file') ?? '') ?? '', told.get('z'), ticket);

    const text = told.get('d');
    if (text === undefined) this.example = EXAMPLES.find((one) => one.id === told.get('e')) ?? EXAMPLES[0];
    const held = this.example ? structuredClone(this.example.held) : fromAddress(text ?? '');
    if (held) this.hold(held);
    else this.refuse(DAMAGED, 'Its history cannot be read.');
  }

  /** Forgets all that belongs to the history that was shown. */
  forget() {
    this.level = null;
    this.selected = null;
    this.promise = null;
    this.example = null;
    this.source = '';
    this.fileName = '';
    this.refusal = '';
    this.again = false;
  }

  /**
   * Checks the history in a link.
   * @param {string} name of its file; may be empty @param {string|undefined} text
   * @param {number} ticket
   */
  async fromLink(name, text, ticket) {
    if (text === undefined) {
      const why = 'It is too long for a link, or it could not be checked. Drop its file here.';
      return this.refuse(`This link does not contain ${name || 'its history'}`, why);
    }
    const file = fileOf(text);
    const view = file ? await check(file, name) : new Error('Its history cannot be read');
    if (ticket !== this.asked) return;
    if (view instanceof Error) this.refuse(DAMAGED, reasonOf(view));
    else this.takeFile(name, view);
  }

  /**
   * Checks the operations of a simulated run. @param {{script:string|null, t:number|null}} address
   * @param {number} ticket
   */
  async fromRun({ script, t }, ticket) {
    try {
      if (script === null) return this.refuse(DAMAGED, 'Its script cannot be read.');
      const { header } = await Trace.run(script),
        body = { run: header.hash, ...(t === null ? {} : { until: Math.round(t) }) },
        view = await request('/api/history/run', { body, reviver: exactly });
      if (ticket !== this.asked) return;
      const until = t === null ? '' : `, up to ${(t / 1e9).toFixed(2)} s`;
      this.source = `Operations of a simulated run of ${header.protocol}, seed ${header.seed}${until}`;
      this.take(view);
    } catch (error) {
      if (ticket === this.asked) this.refuse('This run cannot be checked', reasonOf(error));
    }
  }

  /** Says why there is no history, instead of any verdict. @param {string} title @param {string} why */
  refuse(title, why) {
    this.clear(title, why);
    this.refusal = why;
    update(this.examples, ...EXAMPLES.map((one) => exampleLink(one, false)));
    update(this.box, this.head, this.below());
    this.callbacks.announce(`${title}. ${why}`);
  }

  /** Removes the history and its verdicts. @param {string} title @param {string} text */
  clear(title, text) {
    this.forget();
    this.held = null;
    this.judged = null;
    this.bars = null;
    delete this.box.dataset.judged;
    this.drawHead(title, text);
  }

  /** Follows the three clients of the live cluster. @param {number} ticket */
  async fromLive(ticket) {
    for (;;) {
      const view = await request('/api/history/live', { reviver: exactly }).catch((error) => error);
      if (ticket !== this.asked || this.box.hidden) return;
      if (view instanceof Error) {
        this.refuse('There is no live history', reasonOf(view));
        return;
      }
      const more = view.growing ? '. The clients are still running: inject a fault' : '';
      this.source = `${view.judgement.operations} operations of clients of the live cluster${more}`;
      this.take(view);
      this.bars?.toEnd(view.growing);
      if (!view.growing) return;
      await pause();
    }
  }

  /**
   * Follows the operations on a live keyspace, as its members report them. @param {string} name
   * @param {number} ticket
   */
  async fromKeyspace(name, ticket) {
    let seen = -1,
      reported = '';
    for (;;) {
      const path = `/api/history/live?keyspace=${encodeURIComponent(name)}&seen=${Math.max(0, seen)}`,
        view = await request(path, { reviver: exactly }).catch((error) => error);
      if (ticket !== this.asked || this.box.hidden) return;
      if (view instanceof Error) {
        if (view.message !== reported) this.callbacks.showError((reported = view.message));
      } else if (view.none) {
        if (reported !== 'none') this.empty(name);
        reported = 'none';
      } else if (!view.same) {
        seen = view.keyspace.version;
        reported = '';
        this.follow(view);
      }
      await pause();
    }
  }

  /** Shows new operations of a keyspace. @param {Judged & {keyspace:Promised}} view */
  follow(view) {
    const { name, model, anew } = view.keyspace,
      isFirst = this.promise?.name !== name || !this.bars,
      isAtEnd = isFirst || !!this.bars?.isAtEnd(),
      count = view.operations.filter((o) => !/^not seen/.test(o.client)).length;
    this.promise = view.keyspace;
    const restarted = anew ? `. The history starts anew: ${anew}` : '';
    this.source =
      `Keyspace ${name}, ${model}: ${count === 1 ? 'one operation' : `${count} operations`} of all its ` +
      `clients${restarted}`;
    this.take(view);
    this.bars?.toEnd(isAtEnd);
  }

  /** Shows that a keyspace has no operations yet. @param {string} name */
  empty(name) {
    const text = `Nobody has used the keyspace ${name} yet. Its operations will appear here.`,
      link = h('a', {
        class: 'verb link',
        href: `ui/#keys?space=${encodeURIComponent(name)}`,
        text: 'Use it in the console',
      });
    this.clear('There are no operations yet', text);
    update(this.box, this.head, this.kept, h('div', { class: 'verb-list' }, link));
    this.listKeyspaces();
  }

  /** Says if the keyspace has kept its consistency level. */
  drawPromise() {
    const { promise } = this;
    this.promised.hidden = !promise;
    if (!promise) return;
    this.box.dataset.promise = promise.blind ? 'blind' : promise.verdict;
    const [kind, sign, text] = promiseSays(promise);
    put(this.promised, { class: `promised ${kind}` });
    update(this.promised, h('b', { 'aria-hidden': 'true', text: sign }), h('span', { text }));
  }

  /** Links the other histories of the live cluster. */
  async listKeyspaces() {
    const listed = await request('/api/history/live/keyspaces').catch(() => null);
    if (!listed) return;
    const link = (/** @type {string} */ href, /** @type {string} */ text, isHere = false) =>
      h('a', { key: href, class: 'verb link', href, 'aria-current': isHere ? 'true' : null, text });
    const links = listed.keyspaces.map((/** @type {Promised} */ { name, model }) =>
      link(`#verdicts&live=${encodeURIComponent(name)}`, `${name}, ${model}`, this.promise?.name === name),
    );
    if (listed.clients) links.unshift(link('#verdicts&live', 'three test clients'));
    update(this.kept, h('span', { class: 'quiet-text', text: 'Live cluster:' }), ...links);
    this.kept.hidden = !links.length;
  }

  /** Stops following the live keyspace, because the user edits the history. */
  unfollow() {
    if (!this.promise) return;
    this.asked += 1;
    this.promise = null;
    this.drawPromise();
    this.callbacks.announce('You are editing a copy. New operations of the cluster are no longer added.');
  }

  /** Checks a file, in any format that the checker reads. @param {File} file */
  async file(file) {
    const ticket = ++this.asked;
    const view = await check(file, file.name);
    if (ticket !== this.asked) return;

    this.forget();
    if (view instanceof Error) this.refuse(`${file.name} cannot be checked`, reasonOf(view));
    else this.takeFile(file.name, view);
    this.remember(view instanceof Error ? null : file, file.name);
    scrollTo(0, 0);
    this.box.scrollTo(0, 0);
  }

  /** @param {string} name of the file; may be empty @param {Judged} view */
  takeFile(name, view) {
    this.fileName = name;
    this.source = name && `${name}, ${view.judgement.operations.toLocaleString('en')} operations`;
    this.take(view);
    this.callbacks.announce(`${name} ${this.summary()}`);
  }

  /** Shows a history with its verdicts. @param {Judged} view */
  take(view) {
    this.held = view;
    this.judged = view;
    this.draw();
  }

  /** Shows a history and requests its verdicts. @param {Held} held */
  hold(held) {
    this.held = held;
    this.judged = null;
    this.draw();
    this.judge();
  }

  /** Requests verdicts. There is one request at a time; after it, only the latest history is checked. */
  async judge() {
    if (this.busy) {
      this.again = true;
      return;
    }
    this.busy = true;
    const { held } = this;
    const view = held && (await check(new Blob([toLines(held)]), this.fileName));
    this.busy = false;
    if (view && this.held === held) {
      const before = this.judged;
      this.refusal = view instanceof Error ? reasonOf(view) : '';
      this.judged = view instanceof Error ? null : view;
      if (before && this.judged) this.flips(before, this.judged);
      this.drawVerdicts();
    }
    if (this.again) {
      this.again = false;
      this.judge();
    }
  }

  /** Announces the verdicts that have changed. @param {Judged} before @param {Judged} after */
  flips(before, after) {
    const was = new Map(before.judgement.models.map((m) => [m.model, m.verdict]));
    const changed = this.cards(after).filter((m) => was.get(m.model) !== m.verdict);
    if (changed.length) this.callbacks.announce(changed.map((m) => `${m.model}: ${m.verdict}`).join(', '));
  }

  get editable() {
    return !!this.held?.whole;
  }

  /** @param {number} id @param {(o:Operation) => void} change */
  edit(id, change) {
    const o = this.held?.operations.find((one) => one.id === id);
    if (!o || !this.editable) return;
    this.unfollow();
    change(o);
    this.drawBars();
    this.judge();
  }

  /**
   * Moves an operation. The order of a client's own operations stays the same. @param {number} id
   * @param {number} start @param {number|null} end
   */
  move(id, start, end) {
    const o = /** @type {Operation} */ (this.held?.operations.find((one) => one.id === id));
    const own = (this.held?.operations ?? []).filter((one) => one.client === o.client && one.id !== id);
    const after = Math.max(
      0,
      ...own
        .filter((one) => one.end !== null && one.end <= o.start)
        .map((one) => /** @type {number} */ (one.end) + 1),
    );
    const before = Math.min(
      Infinity,
      ...own.filter((one) => o.end !== null && one.start >= o.end).map((one) => one.start - 1),
    );
    const least = 1e6;
    let from = Math.max(after, start),
      to = end === null ? null : Math.min(before, end);
    if (to !== null && to - from < least) {
      if (end === o.end) from = Math.max(after, to - least);
      else to = Math.min(before, from + least);
    }
    if (to !== null && to <= from) return;
    this.edit(id, (one) => {
      one.start = from;
      one.end = to;
    });
  }

  /** Puts a history into the address, by default the edited one. @param {Blob|null} [file] */
  remember(file = this.held && new Blob([toLines(this.held)]), name = edited(this.fileName)) {
    const { asked } = this;
    this.remembered = this.remembered.then(async () => {
      const address = await addressOf(file, name);
      if (asked === this.asked && !this.box.hidden) pushAddress(address);
    });
  }

  /** Explains why the address would not show what the page shows. Empty if it would. */
  async whyNoLink() {
    await this.remembered;
    const { told } = partsOf(location.hash);
    if (!this.held && this.refusal) return 'There is no history to link to.';
    if (!told.has('file') || told.has('z')) return '';
    return 'This history is too long for a link. Send its file instead.';
  }

  /** @param {number|null} id */
  select(id) {
    if (this.selected === id) return;
    this.selected = id;
    this.drawBars();
    this.drawForm();
  }

  draw() {
    const { example, source } = this;
    this.drawHead(
      'Which consistency levels does this history satisfy?',
      example?.about ?? (source ? `${source}.` : ABOUT),
    );
    this.attempt.hidden = !example;
    update(this.attempt, h('strong', { text: 'Try this: ' }), example?.attempt);
    if (!this.bars) {
      this.bars = new Bars(this.picture, {
        move: (id, start, end) => this.move(id, start, end),
        done: () => {
          this.drawBars();
          if (this.editable) this.remember();
        },
        select: (id) => this.select(id),
        tip: this.callbacks.tip,
      });
      const parts = [
        this.attempt,
        this.kept,
        this.promised,
        this.picture,
        this.form,
        this.verdicts,
        this.because,
      ];
      update(this.box, this.head, ...parts, this.below());
    }
    update(this.examples, ...EXAMPLES.map((one) => exampleLink(one, one === example)));
    this.drawPromise();
    this.drawForm();
    this.drawVerdicts();
    const address = /^#verdicts&live/.test(location.hash) ? location.hash : '';
    if (!address) this.kept.hidden = true;
    else if (address !== this.listed) this.listKeyspaces();
    this.listed = address;
  }

  /** @param {string} title @param {string} text */
  drawHead(title, text) {
    update(
      this.head,
      h('p', { class: 'eyebrow', text: 'Histories' }),
      h('h1', { text: title }),
      h('p', { text }),
    );
  }

  /** The examples, and the field for a file. */
  below() {
    const input = h('input', {
      type: 'file',
      class: 'unseen',
      onchange: (/** @type {any} */ { target }) => {
        if (target.files[0]) this.file(target.files[0]);
        // The same file may be chosen again, after the user has corrected it.
        target.value = '';
      },
    });
    const formats = ' or choose a file. Formats: Synod, Jepsen, Maelstrom, Porcupine, Plume, dbcop',
      drop = h('label', { class: 'drop' }, input, h('strong', { text: 'Drop a history here' }), formats);
    const hint = h(
      'p',
      { class: 'quiet-text' },
      'To check a file in a terminal: ',
      h('code', { text: 'synod check FILE' }),
    );
    return h(
      'section',
      { class: 'tables', key: 'examples' },
      h('h2', { text: 'Examples' }),
      this.examples,
      drop,
      hint,
    );
  }

  drawBars() {
    if (!this.held || !this.bars) return;
    this.bars.selected = this.selected;
    const finding = this.finding();
    this.bars.draw(
      this.held,
      {
        order: finding?.verdict === 'yes' ? (finding.order ?? null) : null,
        timed: finding?.model === 'linearizable' || finding?.model === 'strict-serializable',
        own: finding?.operations ?? [],
        links: finding?.because ?? [],
      },
      this.editable,
    );
  }

  /**
   * Returns the levels that have a card: the four usual ones, if the object has them.
   * @param {Judged|null} judged
   */
  cards(judged) {
    const models = judged?.judgement.models ?? [];
    const four = LEVELS.map((level) => models.find((m) => m.model === level));
    return four.every(Boolean) ? /** @type {Finding[]} */ (four) : models.slice(0, CARDS_MAX);
  }

  /**
   * Returns the verdict that is explained: the selected level, or the weakest violated one, or the strongest.
   */
  finding() {
    const cards = this.cards(this.judged);
    return cards.find((m) => m.model === this.level) ?? cards.findLast((m) => m.verdict === 'no') ?? cards[0];
  }

  summary() {
    return this.cards(this.judged)
      .map((m) => `${m.model}: ${m.verdict}`)
      .join(', ');
  }

  drawVerdicts() {
    const shown = this.finding();
    update(this.verdicts, ...this.cards(this.judged).map((finding) => this.card(finding, finding === shown)));
    this.drawBecause(shown);
    this.drawBars();
    this.box.dataset.judged = this.summary();
  }

  /** @param {Finding} finding @param {boolean} isShown */
  card({ model, verdict }, isShown) {
    const choose = () => {
      this.level = model;
      this.drawVerdicts();
    };
    const data = {
        'data-model': model,
        'data-verdict': verdict,
        'aria-pressed': String(isShown),
        onclick: choose,
      },
      sign = h('span', { class: 'sign', 'aria-hidden': 'true', text: SIGN[verdict] });
    return h(
      'button',
      { type: 'button', class: `level ${KIND[verdict]}`, key: model, ...data },
      h('span', { class: 'level-name' }, sign, h('strong', { text: model })),
      h('span', { class: 'level-says', text: SAYS[verdict] }),
      h('span', { class: 'level-means', text: MEANS[model] ?? '' }),
    );
  }

  /** Explains a verdict. @param {Finding|undefined} finding */
  drawBecause(finding) {
    if (!finding) {
      const refusal = this.refusal && h('p', { class: 'warning', role: 'alert', text: this.refusal });
      update(this.because, refusal || h('p', { class: 'quiet-text', text: 'Checking…' }));
      return;
    }
    const { model, verdict, words, order, because = [], minimal } = finding,
      quiet = (/** @type {string} */ text) => h('p', { class: 'quiet-text', text }),
      is = {
        yes: `Why this is ${model}`,
        no: `Why this is not ${model}`,
        unknown: `${sentence(model)}: not decided`,
      };
    update(
      this.because,
      h('h2', { text: is[verdict] }),
      h('p', { text: verdict === 'yes' && order ? ORDER : sentence(words) }),
      because.length > 0 &&
        h('ol', { class: 'links' }, ...because.slice(0, REASONS_MAX).map((one) => this.reason(one))),
      verdict === 'no' &&
        minimal &&
        quiet('All marked operations are needed: without any of them, there is no contradiction.'),
      this.held &&
        !this.held.whole &&
        quiet(
          `The history is too long to be edited. Only ${this.held.operations.length} operations are ` +
            'drawn: those that the verdicts refer to, and their neighbours.',
        ),
      this.otherModels(),
    );
  }

  /** @param {{from:number, to:number, why:string}} reason */
  reason({ from, to, why }) {
    const name = (/** @type {number} */ id) => {
      const o = this.held?.operations.find((one) => one.id === id);
      return h('b', { text: o ? `${o.client}: ${called(o)} ${heard(o)}`.trim() : `operation ${id}` });
    };
    return h('li', {}, name(from), ' before ', name(to), `: ${why}.`);
  }

  /** The models without a card. */
  otherModels() {
    const cards = this.cards(this.judged),
      others = (this.judged?.judgement.models ?? []).filter((one) => !cards.includes(one));
    if (!others.length) return null;
    const items = others.map(({ model, verdict, words, 'follows-from': stronger }) => {
      const text = ` ${sentence(stronger && verdict === 'no' ? `It is not ${stronger}.` : words)}`,
        sign = h('span', { class: 'sign', text: SIGN[verdict] });
      return h(
        'li',
        { class: `finding ${KIND[verdict]}` },
        sign,
        h('span', {}, h('strong', { text: model }), text),
      );
    });
    const list = h('ul', { class: 'more-models' }, ...items);
    return h('details', { class: 'try' }, h('summary', { text: 'More consistency models' }), list);
  }

  drawForm() {
    const { held } = this,
      o = held?.operations.find((one) => one.id === this.selected);
    if (held && o && this.editable) update(this.form, ...this.fields(o, held));
    else update(this.form, h('p', { class: 'quiet-text', text: this.editable ? HINT : '' }));
  }

  /** The form of an operation. @param {Operation} o @param {Held} held */
  fields(o, held) {
    const done = (/** @type {(o:Operation) => void} */ change) => {
      this.edit(o.id, change);
      this.drawForm();
      this.remember();
    };
    const button = (/** @type {string} */ text, /** @type {() => void} */ onclick) =>
      h('button', { type: 'button', class: 'soft', key: text, text, onclick });
    return [
      ...fieldsOf(o, held, done),
      button('Duplicate', () => this.copy(o)),
      button('Delete', () => this.remove(o.id)),
    ];
  }

  /** Adds a copy of an operation after all others of its client. @param {Operation} o */
  copy(o) {
    if (!this.held) return;
    this.unfollow();
    const own = this.held.operations.filter((one) => one.client === o.client),
      last = Math.max(...own.map((one) => one.end ?? one.start)),
      long = o.end === null ? USUAL_NS : o.end - o.start;
    const id = Math.max(...this.held.operations.map((one) => one.id)) + 1;
    this.held.operations.push({ ...o, id, start: last + long / 2, end: last + long * 1.5 });
    this.selected = id;
    this.drawBars();
    this.drawForm();
    this.judge();
    this.remember();
  }

  /** @param {number} id */
  remove(id) {
    if (!this.held) return;
    this.unfollow();
    this.held.operations = this.held.operations.filter((one) => one.id !== id);
    this.selected = null;
    this.drawBars();
    this.drawForm();
    this.judge();
    this.remember();
  }
}

const ABOUT = 'Each bar is an operation. It starts with the client’s request, and ends with the answer.',
  ORDER =
    'The numbers show an order that explains all answers, as if one machine had executed one operation ' +
    'after the other.',
  HINT =
    'Drag a bar or one of its ends. Click a bar to change the operation. With the keyboard: Tab selects ' +
    'a bar, ← and → move its end, and with Shift its start.';

/**
 * Sends a history to the checker. Returns the error if it is refused.
 * @param {Blob} file @param {string} name empty unless the history was recorded in a file
 * @returns {Promise<Judged|Error>}
 */
async function check(file, name) {
  try {
    // Reading it first tells an unreadable file, such as a folder, from a server that does not answer.
    const body = new Blob([await file.slice(0, SENT_BYTES_MAX).bytes()]);
    return await request(`/api/history${name && '?recorded'}`, { body, reviver: exactly });
  } catch (error) {
    return /** @type {Error} */ (error);
  }
}

/** Returns the name of a file after an edit. @param {string} name */
function edited(name) {
  return name && name.replace(/(, edited)?$/, ', edited');
}

/** Returns the message of an error as a sentence. @param {unknown} error */
function reasonOf(error) {
  return sentence(/** @type {Error} */ (error).message).replace(/(?<![.?])$/, '.');
}

function pause() {
  return new Promise((next) => {
    setTimeout(next, LIVE_MS);
  });
}

/** Describes if a keyspace has kept its level: class, sign and text. @param {Promised} promise */
function promiseSays({ name, model, blind, verdict, weaker }) {
  const left =
      weaker === 1
        ? 'One read that requested a weaker level is'
        : `${weaker} reads that requested a weaker level are`,
    less = weaker ? ` ${left} not included.` : '';
  if (blind)
    return [
      'open',
      '?',
      `Transactions or sagas have written to ${name}. Their writes are not in this history, so it cannot ` +
        'be checked.',
    ];
  if (verdict === 'yes')
    return ['good', '✓', `${name} guarantees ${model} consistency, and this history satisfies it.${less}`];
  if (verdict === 'no')
    return [
      'bad',
      '✗',
      `${name} guarantees ${model} consistency, but this history violates it. That is a bug.${less}`,
    ];
  return ['open', '?', `The check for ${model} consistency took too long.${less}`];
}

/** @param {typeof EXAMPLES[0]} example @param {boolean} isCurrent */
function exampleLink({ id, title, point }, isCurrent) {
  const link = { href: `#verdicts&e=${id}`, 'data-example': id, 'aria-current': isCurrent ? 'true' : null };
  return h('li', { key: id }, h('a', link, h('strong', { text: title }), h('span', { text: point })));
}
