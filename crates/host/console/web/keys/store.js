/** The etcd store as a source of keys. Reads use the member's own state, so they work without a quorum. */

import { change, get, read } from '../api.js';
import { fromJson } from '../bytes.js';
import { leaseName } from '../format.js';
import { address, state } from '../state.js';
import { link } from '../widgets.js';
import { CONFLICT, PAGE } from './source.js';

/** @type {import('./source.js').Source} */
export const store = {
  name: '',
  title: 'etcd',
  scope: 'store',
  example: 'etcdctl put greeting hello',
  kinds: ['register'],
  hasConditions: true,

  async count() {
    const { members, 'view-of': viewer } = state.cluster;
    return { keys: members.find(({ id }) => id === viewer.id)?.status?.keys ?? 0 };
  },

  async list(prefix, after) {
    let page = { keys: /** @type {any[]} */ ([]), folders: [], next: after };
    // Pages are empty while the member passes deleted keys.
    do page = await get('/v1/store/keys', { prefix, after: page.next, limit: PAGE });
    while (page.next && !page.keys.length && !page.folders.length);
    const keys = page.keys.map(({ key, lease, 'value-bytes': bytes, 'mod-revision': stamp }) => ({
      key: fromJson(key),
      bytes,
      stamp,
      about: `${lease === '0' ? '' : 'leased, '}revision ${stamp}`,
    }));
    return {
      entries: [...page.folders.map((key) => ({ key: fromJson(key), isFolder: true })), ...keys],
      next: page.next,
    };
  },

  async *sizes(prefix) {
    let after = '';
    do {
      const { folders, direct, next } = await get('/v1/store/sizes', { prefix, after, limit: 1000 });
      yield [
        { ...direct, key: '' },
        ...folders.map((/** @type {any} */ size) => ({ ...size, key: fromJson(size.prefix) })),
      ];
      after = next;
    } while (after);
  },

  read: (key) => readAt(key, 0n),

  describe: ({ raw }) => ({
    Version: raw.version,
    'Created in revision': raw.create_revision,
    'Changed in revision': raw.mod_revision,
    Lease: raw.lease && link(address('leases', { lease: leaseName(raw.lease) }), leaseName(raw.lease)),
  }),

  async before({ key, raw }) {
    if (!raw) return 'The key does not exist.';
    if (raw.version === '1') return `The key was created in revision ${raw.mod_revision}.`;
    return readAt(key, BigInt(raw.mod_revision) - 1n).catch((error) => {
      if (error.message.includes('compacted')) return 'Older versions are compacted.';
      throw error;
    });
  },

  async write({ key: bytes, raw }, value) {
    const key = btoa(bytes);
    const compare = [{ key, target: 'MOD', result: 'EQUAL', mod_revision: raw?.mod_revision ?? '0' }];
    const operation =
      value === null
        ? { request_delete_range: { key } }
        : { request_put: { key, value: btoa(value), lease: raw?.lease } };
    if (!(await change('/v3/kv/txn', { compare, success: [operation] })).succeeded) throw new Error(CONFLICT);
  },
};

/** @param {string} key @param {bigint} revision 0 for the current one */
async function readAt(key, revision) {
  const raw = (await read('kv/range', { key: btoa(key), revision: String(revision), serializable: true }))
    .kvs?.[0];
  const values = raw ? [atob(raw.value ?? '')] : [];
  return {
    key,
    kind: 'register',
    raw,
    values,
    stamp: raw?.mod_revision ?? '',
    title: raw ? `Revision ${raw.mod_revision}` : 'Deleted',
  };
}
