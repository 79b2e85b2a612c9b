/** The panels beside the tree: one key with its history, sizes by prefix, and live changes. */

import { stream } from '../api.js';
import { label, prefixEnd, toArray } from '../bytes.js';
import { actionButton } from '../dialog.js';
import { h } from '../dom.js';
import { count, number, size, time } from '../format.js';
import { address, state } from '../state.js';
import {
  badge,
  bar,
  button,
  card,
  code,
  download,
  empty,
  facts,
  link,
  muted,
  note,
  notice,
  row,
  table,
} from '../widgets.js';
import { deletion, edit } from './edit.js';
import { mayWrite } from './source.js';
import { difference, differenceBox, formatsOf, valueBox } from './value.js';

/** @typedef {import('./source.js').Source} Source */
/** @typedef {import('./source.js').Version & {lines?:string[]}} Version */

/** Number of versions that a history grows by, and its maximum length. */
const HISTORY_STEP = 5;
const HISTORY_MAX = 200;
/** Maximum number of rows of sizes, of changes, and of values of one key. */
const ROWS_MAX = 50;
/** Maximum number of folders that are measured separately. */
const FOLDERS_MAX = 100_000;
/** Changes and bytes in one second at which following ends, because it would cost the member too much. */
const CHANGES_MAX = 500;
const CHANGE_BYTES_MAX = 4 << 20;

export class KeyPanel {
  /** Newest first. @type {Version[]} */ versions = [];
  /** Reason why there are no older versions. */ end = '';
  wanted = HISTORY_STEP;
  format = '';

  /** @param {Source} source @param {string} key @param {string} kind */
  constructor(source, key, kind) {
    this.source = source;
    this.key = key;
    this.kind = kind;
  }

  async load() {
    const [current, known] = [await this.source.read(this.key, this.kind), this.versions];
    if (current.stamp === known[0]?.stamp && (this.end || known.length > this.wanted)) {
      // Metadata, such as an ACL, can change without a new version.
      known[0].raw = current.raw;
      return;
    }
    if (!this.source.before || !current.raw) {
      this.versions = [current, ...known].slice(0, HISTORY_MAX);
      this.end = this.source.before
        ? 'The key does not exist now.'
        : 'These are the changes seen since you opened the key.';
      return;
    }
    let [versions, end] = [[current], ''];
    while (!end && versions.length <= this.wanted) {
      const last = versions[versions.length - 1];
      const before =
        known.find((_, i) => known[i - 1]?.stamp === last.stamp) ?? (await this.source.before(last));
      if (typeof before === 'string') end = before;
      else versions.push(before);
    }
    [this.versions, this.end] = [versions, end];
  }

  draw() {
    const {
      source,
      key,
      kind,
      versions: [current],
    } = this;
    if (!current) return [];
    const { values } = current;
    const actions = mayWrite(source, key)
      ? [
          actionButton('Edit', () => edit(source, current), { class: 'primary' }),
          values.length > 0 &&
            ['register', 'siblings'].includes(kind) &&
            actionButton('Delete', () => deletion(source, current)),
        ]
      : [badge('read-only')];
    return [
      card(
        label(key),
        actions,
        kind === 'siblings' &&
          values.length > 1 &&
          notice(
            'warning',
            count(values.length, 'concurrent version'),
            'None of these writes has seen the others. An edit replaces all of them.',
          ),
        values.length
          ? this.#values(values)
          : empty('This key does not exist', 'It appears here as soon as it is written.'),
        values.length > 0 && facts({ Size: size(values.join('').length), ...source.describe(current) }),
      ),
      this.#history(),
    ];
  }

  /** @param {string[]} values */
  #values(values) {
    const shown = values.slice(0, ROWS_MAX);
    const formats = shown.map(formatsOf).reduce((a, b) => (a.length <= b.length ? a : b));
    const format = formats.includes(this.format) ? this.format : formats[0];
    const choice = (/** @type {string} */ name) =>
      button(
        name,
        () => {
          this.format = name;
          state.draw();
        },
        { 'aria-pressed': String(name === format) },
      );
    return h(
      'div',
      { class: 'stack' },
      row(
        h('div', { class: 'tabs' }, ...formats.map(choice)),
        values.length === 1 && button('Download', () => download('value.bin', [toArray(values[0])])),
      ),
      ...shown.map((value) => valueBox(value, format)),
      shown.length < values.length &&
        note(`${number(values.length - shown.length)} more: `, code('synod get'), ' prints all.'),
    );
  }

  #history() {
    const { source, versions, end } = this;
    const items = (end ? versions : versions.slice(0, -1)).map((version, i) => {
      const older = versions[i + 1];
      if (!older && !version.values.length) return null;
      version.lines ??= difference(older?.values ?? [], version.values);
      const mayRestore =
        i > 0 && version.kind === 'register' && version.values.length > 0 && mayWrite(source, this.key);
      return h(
        'div',
        { class: 'version', key: version.title },
        h(
          'div',
          { class: 'heading' },
          h('h3', {}, version.title),
          mayRestore && actionButton('Restore', () => edit(source, versions[0], version)),
        ),
        differenceBox(version.lines),
      );
    });
    const more = () => {
      this.wanted += HISTORY_STEP;
      state.refresh();
    };
    return card(
      'History',
      [],
      ...items,
      end
        ? note(end)
        : this.wanted < HISTORY_MAX
          ? row(button('Older versions', more))
          : note('Older versions are not shown: read them with ', code('etcdctl get --rev'), '.'),
    );
  }
}

/** A panel that runs once, in the background, until it is closed. */
class Task {
  stop = new AbortController();
  /** @type {Promise<void>|undefined} */ running;
  isDone = false;
  failure = '';

  /** @param {Source} source @param {string} prefix */
  constructor(source, prefix) {
    this.source = source;
    this.prefix = prefix;
  }

  async run() {}

  async load() {
    this.running ??= this.run()
      .catch((error) => {
        this.failure = error.message;
      })
      .finally(() => {
        this.isDone = true;
        this.close();
        state.draw();
      });
  }

  close() {
    this.stop.abort();
  }
}

export class SizesPanel extends Task {
  /** @type {Map<string, import('./source.js').Size>} */ sizes = new Map();
  total = { keys: 0, bytes: 0 };

  async run() {
    for await (const part of this.source.sizes?.(this.prefix) ?? []) {
      if (this.stop.signal.aborted) return;
      for (const { key, keys, bytes } of part.filter(({ keys }) => keys)) {
        const sum = this.sizes.get(key) ?? { keys: 0, bytes: 0 };
        this.sizes.set(key, { key, keys: sum.keys + keys, bytes: sum.bytes + bytes });
        this.total = { keys: this.total.keys + keys, bytes: this.total.bytes + bytes };
      }
      if (this.sizes.size > FOLDERS_MAX)
        throw new Error(`There are more than ${count(FOLDERS_MAX, 'folder')}. Choose a longer prefix.`);
      state.draw();
    }
  }

  draw() {
    const { source, prefix, total, failure, isDone } = this;
    const rows = [...this.sizes.values()]
      .sort((a, b) => b.bytes - a.bytes)
      .slice(0, ROWS_MAX)
      .map(({ key, keys, bytes }) => ({
        key,
        cells: [
          key
            ? link(
                address('keys', { space: source.name, prefix: key, show: 'sizes' }),
                code(label(key.slice(prefix.lastIndexOf('/') + 1))),
              )
            : muted('in no folder'),
          number(keys),
          row(bar(bytes / total.bytes), size(bytes)),
        ],
      }));
    return [
      card(
        'Sizes by prefix',
        [failure ? badge('incomplete', 'bad') : isDone ? badge('complete', 'good') : badge('measuring…')],
        failure && notice('bad', failure),
        note(
          `${count(total.keys, 'key')} with ${size(total.bytes)}, without their history. ` +
            `The largest folders come first.`,
        ),
        rows.length > 0 && table(['Folder', 'Keys', 'Size'], rows),
        this.sizes.size > ROWS_MAX &&
          note(`${count(this.sizes.size - ROWS_MAX, 'more folder')}: choose a longer prefix.`),
      ),
    ];
  }
}

export class ChangesPanel extends Task {
  /** @type {{key:string, revision:string, ms:number, value:string|null}[]} */ changes = [];
  isOpen = false;

  async run() {
    const create_request = { key: btoa(this.prefix || '\0'), range_end: btoa(prefixEnd(this.prefix)) };
    let [second, frame] = [{ from: 0, changes: 0, bytes: 0 }, 0];
    for await (const { events = [], canceled, cancel_reason } of stream(
      'watch',
      { create_request },
      this.stop.signal,
    )) {
      if (canceled) throw new Error(cancel_reason ?? 'The watch was cancelled.');
      const ms = Date.now();
      if (ms - second.from > 1_000) second = { from: ms, changes: 0, bytes: 0 };
      for (const {
        type,
        kv: { key, value = '', mod_revision },
      } of events) {
        second.bytes += value.length;
        if (++second.changes > CHANGES_MAX || second.bytes > CHANGE_BYTES_MAX)
          throw new Error('These keys change too fast to follow. Choose a longer prefix.');
        this.changes = [
          {
            key: atob(key),
            revision: mod_revision,
            ms,
            value:
              type === 'DELETE' ? null : label(atob(value.slice(0, 80))) + (value.length > 80 ? '…' : ''),
          },
          ...this.changes,
        ].slice(0, ROWS_MAX);
      }
      this.isOpen = true;
      cancelAnimationFrame(frame);
      frame = requestAnimationFrame(state.draw);
    }
  }

  draw() {
    const rows = this.changes.map(({ key, revision, ms, value }) => ({
      key: `${revision} ${key}`,
      class: 'changed',
      cells: [
        link(address('keys', { key }), code(label(key))),
        value === null ? badge('deleted', 'bad') : code(value),
        time(ms),
      ],
    }));
    return [
      card(
        'Live changes',
        [this.isDone ? badge('stopped', 'warning') : this.isOpen && badge('following', 'good')],
        this.failure && notice('warning', this.failure),
        rows.length
          ? table(['Key', 'Value', 'Time'], rows)
          : empty('No changes yet', 'Every write below this prefix appears here.'),
        rows.length === ROWS_MAX && note(`Only the last ${ROWS_MAX} changes are shown.`),
      ),
    ];
  }
}
