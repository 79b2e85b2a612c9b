/** Consul's key-value store as a source of keys. Reads are stale, so they work without a quorum. */

import { get } from '../api.js';
import { percent, utf8 } from '../bytes.js';
import { code, link } from '../widgets.js';
import { PAGE } from './source.js';

/** @type {import('./source.js').Source} */
export const consul = {
  name: ':consul',
  title: 'Consul',
  scope: 'consul-keys',
  example: 'consul kv put greeting hello',
  kinds: ['register'],

  count: async () => ({ keys: (await entriesOf('', { keys: true })).length }),

  // Consul's API has no pages, so each request returns the whole folder.
  async list(prefix, after) {
    const names = await entriesOf(prefix, { keys: true, separator: '/' });
    const keys = names.map(utf8).filter((key) => key > after);
    return {
      entries: keys.slice(0, PAGE).map((key) => ({ key, isFolder: key.endsWith('/') && key !== prefix })),
      next: keys.length > PAGE ? keys[PAGE - 1] : '',
    };
  },

  async read(key) {
    const [raw] = await entriesOf(key);
    return {
      key,
      kind: 'register',
      raw,
      values: raw ? [atob(raw.Value ?? '')] : [],
      stamp: String(raw?.ModifyIndex ?? ''),
      title: raw ? `Index ${raw.ModifyIndex}` : 'Deleted',
    };
  },

  describe: ({ raw }) => ({
    'Created at index': String(raw.CreateIndex),
    'Changed at index': String(raw.ModifyIndex),
    'Locked by session': raw.Session && link('#locks', code(raw.Session)),
  }),
};

/** @param {string} key @param {object} [query] @returns {Promise<any[]>} */
function entriesOf(key, query) {
  return get(`/consul/v1/kv/${percent(key)}`, { ...query, stale: true }).catch((error) => {
    if (error.status === 404) return [];
    throw error;
  });
}
