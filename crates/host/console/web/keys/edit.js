/** Changes of keys. Each one refers to the version that the user saw when the dialog opened. */

import { decoded, hex, label, utf8 } from '../bytes.js';
import { cli } from '../dialog.js';
import { exactDuration, parseDuration } from '../format.js';
import { address } from '../state.js';
import { formatsOf } from './value.js';

/** @typedef {import('./source.js').Source} Source */
/** @typedef {import('./source.js').Version} Version */
/** @typedef {import('../dialog.js').Action} Action */

/** @param {Source} source @param {string} kind */
function guarantee(source, kind) {
  if (kind === 'siblings') return 'This replaces the versions that you see. Concurrent ones stay.';
  if (kind !== 'register') return 'Concurrent changes are merged with this one.';
  if (source.hasConditions)
    return 'This is a compare-and-set: it fails if somebody else changes the key first.';
  return 'This keyspace has no compare-and-set: of two concurrent writes, the later one wins.';
}

/** @param {string} bytes @param {string} [name] @returns {import('../widgets.js').Field[]} */
function valueFields(bytes, name = 'Value') {
  // A text area would drop carriage returns.
  const isText = formatsOf(bytes).includes('Text') && !bytes.includes('\r');
  return [
    {
      name: 'value',
      label: name,
      type: 'area',
      value: isText ? (decoded(bytes) ?? '') : hex(bytes, ' ').trim(),
    },
    {
      name: 'encoding',
      label: 'Read the input as',
      choices: { text: 'text', hex: 'hexadecimal bytes' },
      value: isText ? 'text' : 'hex',
    },
  ];
}

/** @param {Source} source @param {number} [ttlMs] @returns {import('../widgets.js').Field[]} */
function ttlFields({ hasTtls }, ttlMs) {
  const label = 'Time to live from now, such as 30s. Without one, the key stays';
  return hasTtls ? [{ name: 'ttl', label, value: ttlMs ? exactDuration(ttlMs) : '' }] : [];
}

/** @param {Record<string, string>} values @returns {import('./source.js').WriteOptions} */
const optionsOf = ({ operation, ttl }) => ({
  removes: operation === 'remove',
  ttlMs: ttl?.trim() ? parseDuration(ttl) : undefined,
});

/** @param {Record<string, string>} values */
function entered({ value, encoding }) {
  if (encoding === 'text') return utf8(value.replaceAll('\r\n', '\n'));
  const digits = value.replace(/\s/g, '');
  if (digits.length % 2 || /[^\da-f]/i.test(digits))
    throw new Error('Enter two hexadecimal digits for each byte.');
  return digits.replace(/../g, (pair) => String.fromCharCode(parseInt(pair, 16)));
}

/** @param {Source} source @param {string} prefix @returns {Action} */
export const creation = (source, prefix) => ({
  title: 'New key',
  verb: 'Create',
  done: 'The key is created.',
  consequence: source.hasConditions ? 'This fails if the key exists.' : guarantee(source, 'register'),
  fields: [
    { name: 'key', label: 'Key', value: decoded(prefix) ?? '', required: true },
    ...(source.kinds.length > 1 ? [{ name: 'kind', label: 'Kind', choices: source.kinds }] : []),
    ...valueFields(''),
    ...ttlFields(source),
  ],
  async run(values) {
    const [key, kind] = [utf8(values.key), values.kind];
    await source.write?.(
      { key, kind: kind ?? 'register', values: [], stamp: '', title: '', raw: null },
      entered(values),
      optionsOf(values),
    );
    location.hash = address('keys', { space: source.name, key, kind });
  },
});

/**
 * The dialog begins with the value and the time to live of `shown`, which is older for a restore.
 * @param {Source} source @param {Version} version @param {Version} [shown] @returns {Action}
 */
export function edit(source, version, shown = version) {
  const value = shown.values[0] ?? '';
  const operand = { counter: 'Number to add', set: 'Element' }[version.kind];
  const operation =
    version.kind === 'set' ? [{ name: 'operation', label: 'Operation', choices: ['insert', 'remove'] }] : [];
  return {
    title: `Edit ${label(version.key)}`,
    verb: 'Save',
    done: 'The key is saved.',
    consequence: guarantee(source, version.kind),
    fields: [...operation, ...valueFields(operand ? '' : value, operand), ...ttlFields(source, shown.ttlMs)],
    run: async (values) => source.write?.(version, entered(values), optionsOf(values)),
  };
}

/** @param {Source} source @param {Version} version @returns {Action} */
export const deletion = (source, version) => ({
  title: `Delete ${label(version.key)}?`,
  verb: 'Delete',
  done: 'The key is deleted.',
  isDestructive: true,
  consequence:
    `Clients can no longer read this key. ${guarantee(source, version.kind)}` +
    (source.hasConditions ? ' The command has no such condition.' : ''),
  command: () =>
    cli('delete', [{ bytes: version.key }], {
      keyspace: source.name,
      etcd: !source.name,
      kind: version.kind === 'siblings' && version.kind,
      context: version.raw.context,
    }),
  run: async () => source.write?.(version, null),
});
