/** The interface between the key browser and the data models. Keys and values are byte strings. */

import { fromJson, prefixEnd } from '../bytes.js';
import { isAdministrator, permissions } from '../state.js';

/**
 * @typedef {{key:string, isFolder?:boolean, valueKey?:string, kind?:string, bytes?:number, about?:string,
 *   stamp?:string}} Entry `stamp` changes whenever the key does. `valueKey` holds the value of a folder
 * @typedef {{entries:Entry[], next:string, warning?:string}} Page
 * @typedef {{key:string, kind:string, values:string[], stamp:string, title:string, raw:any,
 *   ttlMs?:number}} Version
 *   `values` is empty if the key does not exist. Siblings and sets have several
 * @typedef {{key:string, keys:number, bytes:number}} Size the key is empty for the keys in no folder
 * @typedef {{removes?:boolean, ttlMs?:number}} WriteOptions `removes` is for an element of a set
 * @typedef {object} Source
 * @property {string} name empty for the etcd store. A colon sets other models apart from keyspaces
 * @property {string} title
 * @property {string} [scope] scope of its permissions. Without one, it is only for administrators
 * @property {string} example command that creates a key
 * @property {string[]} kinds
 * @property {boolean} [hasConditions] true if writes are a compare-and-set
 * @property {boolean} [hasTtls] true if a write can set a time to live
 * @property {() => Promise<{keys:number, more?:boolean}>} count `more` if it has stopped before the end
 * @property {(prefix:string, after:string) => Promise<Page>} list
 * @property {(prefix:string) => AsyncGenerator<Size[]>} [sizes]
 * @property {(key:string, kind:string) => Promise<Version>} read
 * @property {(version:Version) => Promise<Version|string>} [before] the version before, or why there is none
 * @property {(old:Version, value:string|null, options?:WriteOptions) => Promise<void>} [write]
 * @property {(version:Version) => Record<string, import('../dom.js').Child>} describe an existing key's metadata
 */

/** Number of keys and folders on a page. */
export const PAGE = 50;
export const CONFLICT =
  'Nothing was written, because somebody else has created, changed or deleted the key. ' +
  'Copy your text, close this dialog, and look at the current value.';

/** @param {Source} source @param {'read'|'write'} type */
function ranges({ scope = '', name }, type) {
  const all = permissions(scope, type).filter((has) => scope !== 'keyspace' || has.name === name);
  return all.map((has) => [fromJson(has.key).replace(/^\0$/, ''), fromJson(has['range-end'])]);
}

/**
 * True if the user may write a key, or any key. The member decides in the end.
 * @param {Source} source @param {string} [key]
 */
export function mayWrite(source, key) {
  if (!source.write) return false;
  return (
    isAdministrator() ||
    ranges(source, 'write').some(
      ([from, end]) => key === undefined || key === from || (key > from && (end === '\0' || key < end)),
    )
  );
}

/**
 * Returns the parts of a prefix that the user may read, or null if that is all of it.
 * @param {Source} source @param {string} prefix @returns {Entry[]|null}
 */
export function readableParts(source, prefix) {
  const [all, last] = [ranges(source, 'read'), prefixEnd(prefix)];
  if (
    isAdministrator() ||
    all.some(([from, end]) => from <= prefix && (end === '\0' || (last !== '\0' && last <= end)))
  )
    return null;
  const parts = new Map(
    all
      .filter(([from]) => from.startsWith(prefix))
      .sort()
      .map(([from, end]) => [from, end !== '']),
  );
  return [...parts].map(([key, isFolder]) => ({ key, isFolder }));
}
