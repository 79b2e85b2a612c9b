/** A keyspace as a source of keys. The reads for its views are eventual, so they work without a quorum. */

import { change, get } from '../api.js';
import { fromJson, percent, toJson, utf8 } from '../bytes.js';
import { count, exactDuration, time } from '../format.js';
import { CONFLICT, PAGE } from './source.js';

/** @typedef {import('./source.js').Source} Source */

/** Maximum number of requests for one page of the tree. The page is shorter then. */
const REQUESTS_MAX = 16;
/** Maximum number of keys that are counted. Members keep no count, so these are read with their values. */
const COUNTED_MAX = 1000;

/** @implements {Source} */
export class Keyspace {
  /** @param {{name:string, model:string}} keyspace */
  constructor({ name, model }) {
    this.name = name;
    this.title = `${name} · ${model}`;
    this.scope = 'keyspace';
    this.example = `synod put greeting hello --keyspace ${name}`;
    this.path = `/v1/keyspaces/${name}`;
    this.hasConditions = model === 'linearizable' || model === 'sequential';
    this.hasTtls = this.hasConditions;
    this.kinds = this.hasConditions ? ['register'] : ['register', 'siblings', 'counter', 'set'];
  }

  /** @type {Source['count']} */
  async count() {
    const { keys, more } = await get(`${this.path}/keys`, { limit: COUNTED_MAX, consistency: 'eventual' });
    return { keys: keys.length, more };
  }

  /** Lists one kind after the other, and skips the rest of each folder. @type {Source['list']} */
  async list(prefix, after) {
    /** @type {Map<string, import('./source.js').Entry>} */ const entries = new Map();
    let [place, last] = [Number(after[0] ?? 0), after.slice(1)];
    // Keys on the log are UTF-8.
    const highest = this.hasConditions ? utf8('\u{10ffff}') : '\xff\xff\xff\xff';
    for (let i = 0; i < REQUESTS_MAX && place < this.kinds.length && entries.size < PAGE; i++) {
      const kind = this.kinds[place];
      const page = await this.#page({ prefix, kind, 'start-after': last, limit: PAGE - entries.size });
      for (const { key, values, stamp, ttlMs } of page.versions) {
        const folder = folderOf(prefix, key);
        const about =
          kind === 'siblings' && values.length > 1
            ? count(values.length, 'concurrent version')
            : this.hasConditions
              ? ttlMs && `TTL ${exactDuration(ttlMs)}`
              : kind;
        entries.set(
          folder ? `/${folder}` : kind + key,
          folder
            ? { key: folder, isFolder: true }
            : { key, kind, stamp, about: about || '', bytes: values.join('').length },
        );
        last = folder && key < folder + highest ? folder + highest : key;
      }
      if (!page.more) [place, last] = [place + 1, ''];
    }
    const sorted = [...entries.values()].sort((a, b) => Number(!a.isFolder) - Number(!b.isFolder));
    return { entries: sorted, next: place < this.kinds.length ? place + last : '' };
  }

  /** @type {Required<Source>['sizes']} */
  async *sizes(prefix) {
    for (const kind of this.kinds) {
      let page;
      do {
        page = await this.#page({ prefix, kind, 'start-after': page?.versions.at(-1)?.key, limit: 1000 });
        yield page.versions.map(({ key, values }) => ({
          key: folderOf(prefix, key),
          keys: 1,
          bytes: key.length + values.join('').length,
        }));
      } while (page.more);
    }
  }

  /** @type {Source['read']} */
  async read(key, kind) {
    return (await this.#read(key, kind, 'eventual')).current;
  }

  /** @type {Source['describe']} */
  describe({ kind, ttlMs }) {
    const ttl = ttlMs ? `${exactDuration(ttlMs)} from its last write` : 'none';
    return { Kind: kind, 'Time to live': this.hasTtls && ttl };
  }

  /** @type {Required<Source>['write']} */
  async write(old, value, { removes, ttlMs } = {}) {
    const { key, kind, raw } = old;
    if (kind === 'counter' && !/^-?\d{1,15}$/.test(value?.trim() ?? ''))
      throw new Error('Enter a whole number.');
    const since = kind === 'register' ? await this.#confirm(old) : undefined;
    const content = {
      register: { value: toJson(value), 'ttl-ms': ttlMs, 'unchanged-since': since },
      siblings: { value: toJson(value), context: raw?.context },
      counter: { add: Number(value) },
      set: { [removes ? 'remove' : 'insert']: [toJson(value)] },
    }[kind];
    const writes = [{ key: toJson(key), kind, ...content }];
    await change(`${this.path}/batch`, { writes }).catch((error) => {
      throw error.code === 'precondition' ? new Error(CONFLICT) : error;
    });
  }

  /**
   * Checks that a register is still as the user saw it, and returns the version that the write depends on.
   * The old value as a condition would double the size of the request. A causal or eventual keyspace has no
   * versions, but this at least notices the changes that have arrived here.
   * @param {import('./source.js').Version} old
   */
  async #confirm({ key, kind, values, ttlMs }) {
    const { current, version } = await this.#read(key, kind, this.hasConditions ? '' : 'eventual');
    if (current.values[0] !== values[0] || current.ttlMs !== ttlMs) throw new Error(CONFLICT);
    return version;
  }

  /** @param {string} key @param {string} kind @param {string} consistency empty for the keyspace's own */
  async #read(key, kind, consistency) {
    if (key !== '.' && key !== '..') {
      const read = await get(`${this.path}/keys/${percent(key)}`, { kind, consistency });
      return { current: versionOf(read), version: read.version };
    }
    // A browser removes these names from a path.
    const { versions, version } = await this.#page({ prefix: key, kind, limit: 1, consistency });
    const current = versions.find((found) => found.key === key) ?? versionOf({ key, kind, value: null });
    return { current, version };
  }

  /**
   * @param {object} query
   * @returns {Promise<{versions:import('./source.js').Version[], more:boolean, version?:string}>}
   */
  async #page(query) {
    const { keys, more, version } = await get(`${this.path}/keys`, { consistency: 'eventual', ...query });
    return { versions: keys.map(versionOf), more, version };
  }
}

/** @param {string} prefix @param {string} key */
const folderOf = (prefix, key) => key.slice(0, key.indexOf('/', prefix.length) + 1);

/** @param {any} raw @returns {import('./source.js').Version} */
function versionOf(raw) {
  const { key, kind = 'register', value, 'ttl-ms': ttlMs } = raw;
  const values =
    raw.values ?? raw.elements ?? (value === null ? [] : [kind === 'counter' ? String(value) : value]);
  const seen = Date.now();
  return {
    key: fromJson(key),
    kind,
    raw,
    values: values.map(fromJson),
    ttlMs,
    stamp: JSON.stringify([values, raw.context, ttlMs]),
    get title() {
      return `Seen at ${time(seen)}`;
    },
  };
}
