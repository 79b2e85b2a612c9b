/** All sources of keys, and those of them that are in use. */

import { isAdministrator, state } from '../state.js';
import { consul } from './consul.js';
import { Keyspace } from './keyspace.js';
import { readableParts } from './source.js';
import { store } from './store.js';
import { zookeeper } from './zookeeper.js';

/** @typedef {import('./source.js').Source} Source */
/** @typedef {{source:Source, keys?:number, more?:boolean}} Usage no `keys` if the user sees a part */

/** The keyspace of the command line and of the clients. */
export const DEFAULT = 'default';

/** @returns {Source[]} */
export function sources() {
  const keyspaces = state.cluster.keyspaces.map((one) => new Keyspace(one));
  return [
    ...keyspaces.filter(({ name }) => name === DEFAULT),
    store,
    zookeeper,
    consul,
    ...keyspaces.filter(({ name }) => name !== DEFAULT),
  ];
}

/**
 * Yields the sources with keys that the user may read. It asks one at a time, because a browser has only six
 * connections. A source that does not respond is left out: its own tab shows the reason.
 * @param {AbortSignal} signal @returns {AsyncGenerator<Usage>}
 */
export async function* sourcesInUse(signal) {
  for (const source of sources().filter(({ scope }) => scope || isAdministrator())) {
    const parts = readableParts(source, '');
    const counted = parts ? null : await source.count().catch(() => null);
    if (signal.aborted) return;
    if (parts?.length || counted?.keys) yield { source, ...counted };
  }
}
