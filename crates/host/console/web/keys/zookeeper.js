/** ZooKeeper's tree as a source of keys. A node's key is its path, and a node with children is a folder. */

import { get } from '../api.js';
import { fromJson, label, utf8 } from '../bytes.js';
import { h } from '../dom.js';
import { count, number, time } from '../format.js';
import { address } from '../state.js';
import { code, link } from '../widgets.js';
import { PAGE } from './source.js';

const PERMISSIONS = ['read', 'write', 'create', 'delete', 'admin'];
const IMPORTING = 'An import has not finished. If it was interrupted, run it again.';

/** @type {import('./source.js').Source} */
export const zookeeper = {
  name: ':zookeeper',
  title: 'ZooKeeper',
  example: 'zkCli.sh create /greeting hello',
  kinds: ['register'],

  async count() {
    const { nodes, children } = await get('/v1/zookeeper/nodes', { limit: 2 });
    const isUsed = children.some((/** @type {any} */ { name }) => name !== 'zookeeper');
    return { keys: isUsed ? nodes : 0 };
  },

  async list(prefix, after) {
    const slash = prefix.lastIndexOf('/');
    const parent = prefix.slice(0, Math.max(0, slash));
    const start = prefix.slice(slash + 1);
    const page = await get('/v1/zookeeper/nodes', { path: parent, after: after || start, limit: PAGE });

    /** @type {import('./source.js').Entry[]} */ const entries = [];
    // The page begins after the child whose name is exactly the prefix.
    if (start && !after) {
      const { key, raw } = await this.read(`${parent}/${start}`, 'register');
      if (raw) entries.push(entryOf(key, raw.stat));
    }
    for (const { name, stat } of page.children)
      if (utf8(name).startsWith(start)) entries.push(entryOf(`${parent}/${utf8(name)}`, stat));

    const next = utf8(page.next ?? '');
    return { entries, next: next.startsWith(start) ? next : '', warning: page.importing ? IMPORTING : '' };
  },

  async read(key) {
    const { node: raw } = await get('/v1/zookeeper/nodes', { path: key, limit: 1 });
    return {
      key,
      kind: 'register',
      raw,
      values: raw ? [fromJson(raw.data)] : [],
      stamp: raw?.stat.mzxid ?? '',
      title: raw ? `zxid ${raw.stat.mzxid}` : 'Deleted',
    };
  },

  describe: ({ raw: { stat, acl } }) => ({
    Created: moment(stat['created-ms'], stat.czxid),
    Changed: moment(stat['changed-ms'], stat.mzxid),
    Version: number(stat.version),
    'Version of children': number(stat.cversion),
    'Version of ACL': number(stat.aversion),
    Session: stat.session && sessionLink(stat.session),
    ACL: h('div', {}, ...acl.map(aclLine)),
  }),
};

/** @param {string} path */
export const nodeLink = (path) =>
  link(address('keys', { space: zookeeper.name, key: utf8(path) }), code(label(utf8(path))));

/** @param {string} id */
export const sessionLink = (id) => link(address('zookeeper', { id }), code(id));

/** @param {string} path @param {any} stat @returns {import('./source.js').Entry} */
function entryOf(path, { children, session, mzxid: stamp, 'data-bytes': bytes }) {
  if (!children) return { key: path, stamp, bytes, about: session && 'ephemeral' };
  const about = count(children, 'child', 'children');
  return { key: `${path}/`, isFolder: true, valueKey: path, stamp, bytes, about };
}

/** @param {number} ms @param {string} zxid */
const moment = (ms, zxid) => ms > 0 && `${time(ms)} · ${zxid}`;

/** @param {{scheme:string, id:string, permissions:number}} entry */
function aclLine({ scheme, id, permissions }) {
  const granted = PERMISSIONS.filter((_, bit) => permissions & (1 << bit));
  return h('div', {}, code(label(utf8(`${scheme}:${id}`))), ` ${granted.join(', ') || 'none'}`);
}
