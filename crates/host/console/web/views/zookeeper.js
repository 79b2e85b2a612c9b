/** ZooKeeper's sessions, and the connections of each member. */

import { change, get } from '../api.js';
import { actionButton } from '../dialog.js';
import { h } from '../dom.js';
import { count, duration, number } from '../format.js';
import { nodeLink, sessionLink } from '../keys/zookeeper.js';
import { address, isAdministrator, state } from '../state.js';
import { card, code, empty, heading, muted, pager, table, tabs } from '../widgets.js';

/** @typedef {Record<string, string>} Place */

const ADVICE = 'Clients connect to the port that `synod serve --listen-zookeeper HOST:PORT` opens.';

/** The name in the route and in the address, the title, and the content of each tab. */
const TABS = /** @type {const} */ ([
  ['sessions', 'Sessions', sessions],
  ['connections', 'Connections', connections],
]);

/** @type {import('../views.js').View} */
export function zookeeper(place) {
  if (!isAdministrator()) {
    const why = 'It shows the clients of all users. Log in as a user with the role `root`.';
    return { draw: () => [heading('ZooKeeper'), empty('This view is for administrators', why)] };
  }
  const [route, , content] = TABS.find(([name]) => name === place.show) ?? TABS[0];
  const { after, id, member } = place;
  /** @type {any} */ let page;
  return {
    everyMs: 4_000,
    async load() {
      page = await get(`/v1/zookeeper/${route}`, { after, id }, { member });
    },
    draw: () => [
      heading(
        'ZooKeeper',
        tabs(
          'Part',
          TABS.map(([show, title]) => [title, address('zookeeper', { show }), show === route]),
        ),
      ),
      route === 'connections' && members(member ?? state.cluster['view-of'].name),
      page && content(page, place),
    ],
  };
}

/** @param {any} page @param {Place} place */
function sessions(page, place) {
  const rows = page.sessions.map((/** @type {any} */ { id, 'timeout-ms': timeout, ephemerals, paths }) => ({
    key: id,
    cells: [
      sessionLink(id),
      duration(timeout),
      h(
        'div',
        {},
        ...paths.map((/** @type {string} */ path) => h('div', {}, nodeLink(path))),
        muted(
          ephemerals > paths.length ? `and ${number(ephemerals - paths.length)} more` : !ephemerals && 'none',
        ),
      ),
      actionButton('End session', () => ending(id, ephemerals)),
    ],
  }));
  return card(
    'Sessions',
    [],
    rows.length
      ? table(['Session', 'Timeout', 'Ephemeral nodes', 'Actions'], rows)
      : place.id
        ? empty('This session has ended', '')
        : empty('No sessions', ADVICE),
    pages(page, place),
  );
}

/** @param {string} id @param {number} ephemerals @returns {import('../dialog.js').Action} */
const ending = (id, ephemerals) => ({
  title: `End the session ${id}?`,
  verb: 'End session',
  done: 'The session has ended.',
  isDestructive: true,
  consequence:
    `This deletes ${count(ephemerals, 'ephemeral node')} at once, so other clients can take the session’s ` +
    'locks. Its client may still believe that it holds them, so stop that client first if you can.',
  run: () => change(`/v1/zookeeper/sessions/${id}`, {}, { method: 'DELETE' }),
});

/** @param {any} page @param {Place} place */
function connections(page, place) {
  const rows = page.connections.map((/** @type {any} */ one) => ({
    key: one.address,
    cells: [
      code(one.address),
      one.session ? sessionLink(one.session) : muted('none'),
      ...[one.watches, one.queued, one.received].map(number),
    ],
  }));
  const columns = ['Client', 'Session', 'Watches', 'Queued requests', 'All requests'];
  return card(
    'Connections',
    [],
    rows.length ? table(columns, rows) : empty('No connections to this member', ADVICE),
    pages(page, place),
  );
}

/** @param {string} current */
const members = (current) =>
  tabs(
    'Member',
    state.cluster.members.map(({ name }) => [
      name,
      address('zookeeper', { show: 'connections', member: name }),
      name === current,
    ]),
  );

/** @param {{next:string}} page @param {Place} place */
const pages = ({ next }, place) =>
  pager(
    place.after && address('zookeeper', { ...place, after: '' }),
    next && address('zookeeper', { ...place, after: next }),
  );
