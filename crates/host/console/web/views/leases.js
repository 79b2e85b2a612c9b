/** Leases with their keys and remaining time, and locks with their holders and waiters. */

import { change, get, read } from '../api.js';
import { fromJson, label } from '../bytes.js';
import { actionButton } from '../dialog.js';
import { h } from '../dom.js';
import { count, duration, leaseName } from '../format.js';
import { leaderOf } from '../health.js';
import { mayWrite } from '../keys/source.js';
import { store } from '../keys/store.js';
import { address, state } from '../state.js';
import {
  badge,
  bar,
  card,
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
  row,
  table,
} from '../widgets.js';

/** @typedef {{id:string, keys:string[], hasMore:boolean}} Lease */
/** @typedef {Map<string, {end:number, ttl:number}>} Times */

/** Maximum number of locks, of waiters of one lock, and of keys of one lease that are shown. */
const LOCKS_MAX = 20;
const WAITERS_MAX = 5;
const KEYS_MAX = 100;

/** @type {import('../views.js').View} */
export function leases({ after, lease = '', lock = '' }) {
  /** @type {{leases:Lease[], next:string}|undefined} */ let page;
  /** @type {{locks:any[], complete:boolean}|undefined} */ let found;
  /** @type {Times} */ let times = new Map();

  async function load() {
    const [listed, { locks, complete }] = await Promise.all([
      lease ? oneLease(lease) : allLeases(after),
      get('/v1/store/locks'),
    ]);
    const isWanted = (/** @type {{name:any, queue:any[]}} */ { name, queue }) =>
      label(fromJson(name)).includes(lock) &&
      (!lease || queue.some((place) => place.lease === listed.leases[0]?.id));
    [page, found] = [listed, { locks: locks.filter(isWanted), complete }];
    const ids = new Set([
      ...page.leases.map(({ id }) => id),
      ...found.locks.slice(0, LOCKS_MAX).map(({ queue }) => queue[0].lease),
    ]);
    /** @type {Times} */ const fresh = new Map();
    // Only the leader counts the time. One request at a time leaves connections for the cluster's status.
    for (const ID of leaderOf(state.cluster) ? ids : []) {
      const { TTL = 0, grantedTTL = 0 } = await read('lease/timetolive', { ID });
      fresh.set(ID, { end: performance.now() + TTL * 1000, ttl: grantedTTL * 1000 });
    }
    times = fresh;
  }

  const draw = () => [
    heading('Leases'),
    form(
      'search',
      (values) => (location.hash = address('leases', values)),
      field({ name: 'lock', label: 'Name of a lock', type: 'search', value: lock }),
      field({
        name: 'lease',
        label: 'Id of a lease, hexadecimal',
        type: 'search',
        value: lease,
        pattern: '-?[0-9a-fA-F]{1,16}',
      }),
      h('button', {}, 'Search'),
    ),
    found && lockCard(found, times),
    page &&
      card(
        'Leases',
        [],
        page.leases.length
          ? table(
              ['Lease', 'Keys', 'Remaining time', 'Actions'],
              page.leases.map((one) => leaseRow(one, times)),
            )
          : empty('No leases', '`etcdctl lease grant` creates one. You see those whose keys you may read.'),
        pager(after && '#leases', page.next && address('leases', { after: page.next })),
      ),
  ];
  const ticker = setInterval(() => document.hidden || state.draw(), 1_000);
  return { load, draw, everyMs: 4_000, close: () => clearInterval(ticker) };
}

/** @param {string} after */
async function allLeases(after) {
  const { leases, next } = await get('/v1/store/leases', { after });
  return {
    next,
    leases: leases.map((/** @type {any} */ one) => ({
      id: one.id,
      keys: one.keys.map(fromJson),
      hasMore: one['more-keys'],
    })),
  };
}

/** @param {string} name */
async function oneLease(name) {
  const id = name.replace(/[^-]+/, (digits) => String(BigInt(`0x${digits}`)));
  const { TTL, keys = [] } = await read('lease/timetolive', { ID: id, keys: true });
  return {
    next: '',
    leases:
      TTL === '-1' ? [] : [{ id, keys: keys.slice(0, KEYS_MAX).map(atob), hasMore: keys.length > KEYS_MAX }],
  };
}

/** @param {string} id */
const leaseLink = (id) => link(address('leases', { lease: leaseName(id) }), code(leaseName(id)));

/** @param {string} id @param {Times} times */
function remaining(id, times) {
  const known = times.get(id);
  if (!known?.ttl) return muted(known ? 'ended' : 'unknown');
  const left = Math.max(0, Math.round((known.end - performance.now()) / 1000) * 1000);
  return row(bar(left / known.ttl), `${left ? duration(left) : '0 s'} of ${duration(known.ttl)}`);
}

/** @param {Lease} lease @param {Times} times */
function leaseRow({ id, keys, hasMore }, times) {
  const links = keys.map((key) => h('div', {}, link(address('keys', { key }), code(label(key)))));
  return {
    key: id,
    cells: [
      leaseLink(id),
      h(
        'div',
        {},
        ...links,
        muted(hasMore ? 'and more: see etcdctl lease timetolive --keys' : keys.length ? '' : 'none'),
      ),
      remaining(id, times),
      mayWrite(store, keys[0]) && revokeButton(id),
    ],
  };
}

/** @param {{locks:any[], complete:boolean}} found @param {Times} times */
function lockCard({ locks, complete }, times) {
  const rows = locks.slice(0, LOCKS_MAX).map(({ name, queue: [holder, ...waiters] }) => ({
    key: fromJson(name),
    cells: [
      link(address('keys', { key: fromJson(holder.key) }), code(label(fromJson(name)) || '/')),
      leaseLink(holder.lease),
      holder['create-revision'],
      remaining(holder.lease, times),
      waiters.length
        ? row(
            badge(`${waiters.length} waiting`, 'warning'),
            ...waiters.slice(0, WAITERS_MAX).map((/** @type {any} */ { lease }) => leaseLink(lease)),
          )
        : muted('none'),
    ],
  }));
  return card(
    'Locks and elections of etcd’s API',
    [],
    !complete &&
      notice(
        'warning',
        'There are too many leased keys to read all of them.',
        'Locks may be missing, and a waiter may be shown as the holder. Look up a lock’s name under Keys.',
      ),
    rows.length
      ? table(['Lock', 'Holder', 'Revision', 'Remaining time', 'Waiters, in order'], rows)
      : empty('No locks', '`etcdctl lock NAME` takes one.'),
    locks.length > LOCKS_MAX && note(`${count(locks.length - LOCKS_MAX, 'more lock')}: search by name.`),
  );
}

/** @param {string} id */
function revokeButton(id) {
  return actionButton('Revoke', () => ({
    title: `Revoke the lease ${leaseName(id)}?`,
    verb: 'Revoke',
    done: 'The lease is revoked.',
    isDestructive: true,
    consequence:
      'All of its keys are deleted, and each of its locks passes to the next waiter. ' +
      'Its client may still act as the holder until it notices.',
    run: () => change('/v3/lease/revoke', { ID: id }),
  }));
}
