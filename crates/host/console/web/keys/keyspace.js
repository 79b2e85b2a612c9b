/** A keyspace as a source of keys. Reads are eventual, so they work without a quorum. */

import { change, get } from '../api.js';
import { fromJson, percent, toJson, utf8 } from '../bytes.js';
import { count, time } from '../format.js';
import { CONFLICT, PAGE } from './source.js';

/** @typedef {import('./source.js').Source} Source */

/** Maximum number of requests for one page of the tree. The page is shorter then. */
const REQUESTS_MAX = 16;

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
    this.kinds = this.hasConditions ? ['register'] : ['register', 'siblings', 'counter', 'set'];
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
      for (const { key, values, stamp } of page.versions) {
        const folder = folderOf(prefix, key);
        const about =
          kind === 'siblings' && values.length > 1
            ? count(values.length, 'concurrent version')
            : this.hasConditions
              ? ''
              : kind;
        entries.set(
          folder ? `/${folder}` : kind + key,
          folder
            ? { key: folder, isFolder: true }
            : { key, kind, stamp, about, bytes: values.join('').length },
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
    if (key !== '.' && key !== '..')
      return versionOf(await get(`${this.path}/keys/${percent(key)}`, { kind, consistency: 'eventual' }));
    // A browser removes these names from a path.
    const { versions } = await this.#page({ prefix: key, kind, limit: 1 });
    return versions.find((version) => version.key === key) ?? versionOf({ key, kind, value: null });
  }

  /** @type {Source['describe']} */
  describe({ kind }) {
    return { Kind: kind };
  }

  /** @type {Required<Source>['write']} */
  async write({ key, kind, values, raw }, value, removes) {
    if (kind === 'counter' && !/^-?\d{1,15}$/.test(value?.trim() ?? ''))
      throw new Error('Enter a whole number.');
    const content = {
      register: {
        value: toJson(value),
        if: this.hasConditions ? { value: toJson(values[0] ?? null) } : undefined,
      },
      siblings: { value: toJson(value), context: raw?.context },
      counter: { add: Number(value) },
      set: { [removes ? 'remove' : 'insert']: [toJson(value)] },
    }[kind];
    // Without a condition, this at least notices the changes that have arrived here.
    if (kind === 'register' && !this.hasConditions && (await this.read(key, kind)).values[0] !== values[0])
      throw new Error(CONFLICT);
    const writes = [{ key: toJson(key), kind, ...content }];
    await change(`${this.path}/batch`, { writes }).catch((error) => {
      throw error.code === 'precondition' ? new Error(CONFLICT) : error;
    });
  }

  /** @param {object} query @returns {Promise<{versions:import('./source.js').Version[], more:boolean}>} */
  async #page(query) {
    const { keys, more } = await get(`${this.path}/keys`, { ...query, consistency: 'eventual' });
    return { versions: keys.map(versionOf), more };
  }
}

/** @param {string} prefix @param {string} key */
const folderOf = (prefix, key) => key.slice(0, key.indexOf('/', prefix.length) + 1);

/** @param {any} raw @returns {import('./source.js').Version} */
function versionOf(raw) {
  const { key, kind = 'register', value } = raw;
  const values =
    raw.values ?? raw.elements ?? (value === null ? [] : [kind === 'counter' ? String(value) : value]);
  const seen = Date.now();
  return {
    key: fromJson(key),
    kind,
    raw,
    values: values.map(fromJson),
    stamp: JSON.stringify([values, raw.context]),
    get title() {
      return `Seen at ${time(seen)}`;
    },
  };
}
