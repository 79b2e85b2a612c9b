/** The keys of all data models: a tree by prefix, and a panel beside it. */

import { change } from '../api.js';
import { decoded, label, utf8 } from '../bytes.js';
import { actionButton, cli } from '../dialog.js';
import { h } from '../dom.js';
import { count, size } from '../format.js';
import { creation } from '../keys/edit.js';
import { ChangesPanel, KeyPanel, SizesPanel } from '../keys/panels.js';
import { mayWrite, readableParts } from '../keys/source.js';
import { DEFAULT, sources, sourcesInUse } from '../keys/sources.js';
import { address, isAdministrator, state } from '../state.js';
import {
  code,
  empty,
  field,
  form,
  heading,
  link,
  muted,
  note,
  notice,
  pager,
  tabs,
  treeIcon,
} from '../widgets.js';

/** @typedef {import('../keys/source.js').Entry & {hasChanged?:boolean}} Entry */
/** @typedef {{space:string, prefix:string, after:string}} Place */

/** The latest page. It stays on the screen while the user selects its keys. */
let latest = { id: '', entries: /** @type {Entry[]} */ ([]), next: '', warning: '' };

/** @type {import('../views.js').View} */
export const keys = (parameters) => (Object.keys(parameters).length ? browser(parameters) : entrance());

/** Continues at the first tab that has keys. @returns {import('../views.js').OpenView} */
function entrance() {
  const left = new AbortController();
  async function load() {
    const { value } = await sourcesInUse(left.signal).next();
    if (!left.signal.aborted) location.replace(address('keys', { space: value?.source.name ?? DEFAULT }));
  }
  return { load, draw: () => [heading('Keys'), sourceTabs()], close: () => left.abort() };
}

/** @type {import('../views.js').View} */
function browser({
  space = '',
  key = '',
  prefix = key.slice(0, key.lastIndexOf('/') + 1),
  after = '',
  kind = 'register',
  show,
}) {
  const place = { space, prefix, after };
  const id = JSON.stringify([place, state.cluster.login.user]);
  /** @type {import('../keys/source.js').Source|undefined} */ let source;
  /** @type {import('../views.js').OpenView|undefined} */ let panel;

  async function load() {
    source ??= sources().find(({ name }) => name === space);
    if (!source) throw new Error('This member does not know this keyspace. Choose one below.');
    if (!source.scope && !isAdministrator())
      throw new Error('These keys are for administrators, because the console ignores their ACLs.');
    panel ??= key
      ? new KeyPanel(source, key, kind)
      : show && source.sizes
        ? new (show === 'changes' && !space ? ChangesPanel : SizesPanel)(source, prefix)
        : undefined;
    const parts = readableParts(source, prefix);
    const [{ entries, next, warning = '' }] = await Promise.all([
      parts ? { entries: parts, next: '', warning: '' } : source.list(prefix, after),
      panel?.load?.(),
    ]);
    const isKnown = (/** @type {Entry} */ entry) =>
      latest.entries.some((old) => old.key === entry.key && old.stamp === entry.stamp);
    latest = {
      id,
      next,
      warning,
      entries: entries.map((entry) => ({ ...entry, hasChanged: latest.id === id && !isKnown(entry) })),
    };
  }

  function draw() {
    if (!source) return [heading('Keys'), sourceTabs(space)];
    const opened = source;
    const isPartial = !!readableParts(source, prefix);
    const toggle = (/** @type {string} */ name, /** @type {string} */ text) =>
      !isPartial &&
      h(
        'a',
        {
          class: 'button',
          'data-action': text,
          href: address('keys', { ...place, show: show !== name && name }),
          'aria-current': show === name && 'true',
        },
        text,
      );
    const search = form(
      'search',
      (values) => (location.hash = address('keys', { space, prefix: utf8(values.prefix) })),
      field({
        name: 'prefix',
        label: 'Prefix',
        type: 'search',
        value: decoded(prefix) ?? '',
        placeholder: 'config/',
      }),
      h('button', {}, 'Go'),
    );
    const tree = h(
      'section',
      { class: 'card', 'aria-label': 'Tree of keys' },
      search,
      crumbs(place),
      isPartial && note('Only the keys that you may read are listed.'),
      latest.id === id &&
        (latest.entries.length
          ? h(
              'ul',
              { class: 'tree' },
              ...latest.entries.map((entry) =>
                item(place, entry, entry.key === key && (entry.kind ?? kind) === kind),
              ),
            )
          : empty(
              prefix ? 'No keys with this prefix' : 'No keys',
              `Clients create them with a command such as \`${opened.example}\`.`,
            )),
      latest.id === id &&
        latest.entries.length > 0 &&
        muted(`${count(latest.entries.length, 'entry', 'entries')} on this page`),
      latest.id === id &&
        pager(
          after && address('keys', { space, prefix }),
          latest.next && address('keys', { space, prefix, after: latest.next }),
        ),
    );
    return [
      heading(
        'Keys',
        !space && toggle('changes', 'Live changes'),
        opened.sizes && toggle('sizes', 'Sizes'),
        isAdministrator() && actionButton('New keyspace', newKeyspace),
        mayWrite(opened) && actionButton('New key', () => creation(opened, prefix), { class: 'primary' }),
      ),
      sourceTabs(space),
      latest.id === id && latest.warning && notice('warning', latest.warning),
      h(
        'div',
        { class: panel ? 'split' : 'stack', key: 'keys' },
        tree,
        panel && h('div', { class: 'stack panel' }, ...panel.draw()),
      ),
    ];
  }
  return { load, draw, close: () => panel?.close?.() };
}

/** @param {string} [current] */
const sourceTabs = (current) =>
  tabs(
    'Data model or keyspace',
    sources().map(({ name, title }) => [title, address('keys', { space: name }), name === current]),
  );

/** @param {Place} place */
function crumbs({ space, prefix }) {
  const parts = [...prefix.matchAll(/[^/]*\/|[^/]+/g)].map((part) =>
    link(
      address('keys', { space, prefix: prefix.slice(0, part.index + part[0].length) }),
      code(label(part[0])),
    ),
  );
  return h(
    'nav',
    { class: 'crumbs', 'aria-label': 'Prefix' },
    link(address('keys', { space }), 'All keys'),
    ...parts,
  );
}

/** @param {Place} place @param {Entry} entry @param {boolean} isSelected */
function item(place, { key, isFolder, valueKey, kind, bytes, about, hasChanged }, isSelected) {
  const href = address(
    'keys',
    isFolder ? { space: place.space, prefix: key, key: valueKey } : { ...place, key, kind },
  );
  return h(
    'li',
    { key: href, class: hasChanged && 'changed' },
    h(
      'a',
      { href, class: isFolder && 'folder', 'aria-current': isSelected && !isFolder && 'true' },
      treeIcon(isFolder),
      code(label(key.slice(place.prefix.lastIndexOf('/') + 1) || key)),
      bytes !== undefined && muted([hasChanged && 'changed', about, size(bytes)].filter(Boolean).join(' · ')),
    ),
  );
}

/** @returns {import('../dialog.js').Action} */
const newKeyspace = () => ({
  title: 'New keyspace',
  verb: 'Create',
  done: 'The keyspace is created.',
  consequence:
    'Its consistency cannot be changed later. Causal and eventual keyspaces work without a quorum.',
  fields: [
    { name: 'name', label: 'Name, in lower case', required: true, pattern: '[a-z][a-z0-9_\\-]*' },
    { name: 'model', label: 'Consistency', choices: ['linearizable', 'sequential', 'causal', 'eventual'] },
  ],
  command: ({ name, model }) => cli('keyspace create', [name || 'NAME'], { consistency: model }),
  async run({ name, model }) {
    await change(`/v1/keyspaces/${name}`, { model }, { method: 'PUT' });
    state.cluster.keyspaces.push({ name, model });
    location.hash = address('keys', { space: name });
  },
});
