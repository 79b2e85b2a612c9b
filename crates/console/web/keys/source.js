/** The interface of the view of keys to the etcd store and to keyspaces. Keys and values are byte strings. */

import { fromJson, prefixEnd } from '../bytes.js';
import { isAdministrator, permissions } from '../state.js';

/**
 * @typedef {{key:string, isFolder?:boolean, kind?:string, bytes?:number, about?:string, stamp?:string}} Entry
 *   `stamp` changes whenever the key does
 * @typedef {{key:string, kind:string, values:string[], stamp:string, title:string, raw:any}} Version
 *   `values` is empty if the key does not exist. Siblings and sets have several
 * @typedef {{key:string, keys:number, bytes:number}} Size the key is empty for the keys in no folder
 * @typedef {object} Source
 * @property {string} name empty for the store
 * @property {string[]} kinds
 * @property {boolean} hasConditions true if writes are a compare-and-set
 * @property {(prefix:string, after:string) => Promise<{entries:Entry[], next:string}>} list
 * @property {(prefix:string) => AsyncGenerator<Size[]>} sizes
 * @property {(key:string, kind:string) => Promise<Version>} read
 * @property {(version:Version) => Promise<Version|string>} [before] the version before, or why there is none
 * @property {(old:Version, value:string|null, removes?:boolean) => Promise<void>} write
 */

/** Number of keys and folders on a page. */
export const PAGE = 50;
export const CONFLICT =
  'Nothing was written, because somebody else has created, changed or deleted the key. ' +
  'Copy your text, close this dialog, and look at the current value.';

/** @param {string} space @param {'read'|'write'} type */
function ranges(space, type) {
  const all = permissions(space ? 'keyspace' : 'store', type).filter(({ name }) => name === space);
  return all.map((has) => [fromJson(has.key).replace(/^\0$/, ''), fromJson(has['range-end'])]);
}

/**
 * True if the user may write a key, or any key. The member decides in the end.
 * @param {string} space @param {string} [key]
 */
export function mayWrite(space, key) {
  return (
    isAdministrator() ||
    ranges(space, 'write').some(
      ([from, end]) => key === undefined || key === from || (key > from && (end === '\0' || key < end)),
    )
  );
}

/**
 * Returns the parts of a prefix that the user may read, or null if that is all of it.
 * @param {string} space @param {string} prefix @returns {Entry[]|null}
 */
export function readableParts(space, prefix) {
  const [all, last] = [ranges(space, 'read'), prefixEnd(prefix)];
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
