/** The locks of `synod lock`, and those of Consul's sessions. */

import { change, get } from '../api.js';
import { label as visible, utf8 } from '../bytes.js';
import { actionButton } from '../dialog.js';
import { h } from '../dom.js';
import { count, duration } from '../format.js';
import { mayWrite } from '../keys/source.js';
import { store } from '../keys/store.js';
import { address } from '../state.js';
import { badge, card, code, empty, heading, link, muted, note, pager, row, table } from '../widgets.js';

/** Maximum number of holders or waiters of one lock, and of Consul's locks, that are shown. */
const CLAIMS_MAX = 5;
const KEYS_MAX = 100;

/** @type {import('../views.js').View} */
export function locks({ after }) {
  /** @type {{locks:any[], next:string}|undefined} */ let page;
  /** @type {any[]} */ let keys = [];
  /** @type {any[]} */ let sessions = [];

  async function load() {
    [page, keys] = await Promise.all([
      get('/v1/locks', { after: utf8(after ?? '') }),
      permitted('synod/locks'),
    ]);
    sessions = keys.length ? await permitted('session/list') : [];
  }

  const draw = () => [
    heading('Locks'),
    page &&
      card(
        'Locks with sequencers',
        [],
        page.locks.length
          ? table(['Lock', 'State', 'Generation', 'Holders', 'Waiters, in order'], page.locks.map(lockRow))
          : empty('No locks', '`synod lock run NAME -- COMMAND` takes one. You see those that you may read.'),
        pager(after && '#locks', page.next && address('locks', { after: page.next })),
      ),
    keys.length > 0 && consulCard(keys, sessions),
    note('The locks and elections of etcd’s API are under ', link('#leases', 'Leases'), '.'),
  ];
  return { load, draw, everyMs: 2_000 };
}

/** Reads a list of Consul's API. It is empty if the user may not read it. @param {string} path */
function permitted(path) {
  return get(`/consul/v1/${path}`, { stale: true }).catch((error) => {
    if ([403, 404].includes(error.status)) return [];
    throw error;
  });
}

/** @param {any} lock */
function lockRow({ lock, state, mode, generation, holders, waiting }) {
  const name = (/** @type {any} */ claim) => claim.label || code(claim.claim);
  return {
    key: lock,
    cells: [
      code(visible(utf8(lock))),
      state === 'held' ? badge(mode, 'good') : badge('lock-delay', 'warning'),
      generation,
      claims(holders, (one) => row(name(one), mayWrite(store, utf8(`${lock}/`)) && breakButton(lock, one))),
      claims(waiting, (one) => row(name(one), muted(one.mode))),
    ],
  };
}

/** @param {any[]} all @param {(claim:any) => Element} draw */
function claims(all, draw) {
  if (!all.length) return muted('none');
  const more = all.length > CLAIMS_MAX && muted('and more: see synod lock list');
  return h('div', {}, ...all.slice(0, CLAIMS_MAX).map(draw), more);
}

/** @param {string} lock @param {any} holder */
function breakButton(lock, { claim, label, 'lock-delay-ms': delay, 'ttl-ms': ttl }) {
  const path = `/v1/locks/${encodeURIComponent(lock)}/claims/${claim}?failed=true`;
  return actionButton('Break', () => ({
    title: `Take the lock ${visible(utf8(lock))} from ${label || claim}?`,
    verb: 'Break',
    done: 'The holder has lost the lock.',
    isDestructive: true,
    consequence:
      `Its sequencer becomes stale, and the lock passes on ${delay ? `after ${duration(delay)}` : 'now'}. ` +
      `The holder may continue its work for ${duration(ttl)} before it notices.`,
    run: () => change(path, {}, { method: 'DELETE' }),
  }));
}

/** @param {any[]} keys @param {any[]} sessions */
function consulCard(keys, sessions) {
  const rows = keys.slice(0, KEYS_MAX).map(({ Key, Session, LockIndex }) => {
    const { Name, Node, TTL, LockDelay } = sessions.find(({ ID }) => ID === Session) ?? {},
      absent = () => muted(Node ? 'none' : 'unknown');
    return {
      key: Key,
      cells: [
        code(Key),
        h('div', {}, Name && h('div', {}, Name), code(Session)),
        Node ?? absent(),
        TTL || absent(),
        LockDelay ? duration(LockDelay / 1e6) : absent(),
        String(LockIndex),
      ],
    };
  });
  return card(
    'Locks of Consul’s sessions',
    [],
    table(['Key', 'Session', 'Node', 'Time to live', 'Lock-delay', 'Lock index'], rows),
    keys.length > KEYS_MAX &&
      note(`${count(keys.length - KEYS_MAX, 'more lock')}: GET /consul/v1/synod/locks lists all.`),
  );
}
