/** ZooKeeper's tree, its sessions, and the connections of each member. */

import { get } from '../api.js';
import { fromJson, label, toArray, utf8 } from '../bytes.js';
import { h } from '../dom.js';
import { count, duration, number, size, time } from '../format.js';
import { formatsOf, valueBox } from '../keys/value.js';
import { address, isAdministrator, state } from '../state.js';
import {
  badge,
  button,
  card,
  code,
  download,
  empty,
  facts,
  field,
  form,
  heading,
  link,
  muted,
  notice,
  pager,
  table,
  tabs,
  treeIcon,
} from '../widgets.js';

/** @typedef {Record<string, string>} Place */

const PERMISSIONS = ['read', 'write', 'create', 'delete', 'admin'];
const ADVICE = 'Clients connect to the port that `synod serve --zookeeper-listen HOST:PORT` opens.';

/** The name in the route and in the address, the title, and the content of each tab. */
const TABS = /** @type {const} */ ([
  ['nodes', 'Tree', tree],
  ['sessions', 'Sessions', sessions],
  ['connections', 'Connections', connections],
]);

/** @type {import('../views.js').View} */
export function zookeeper(place) {
  if (!isAdministrator()) {
    const why = 'It shows all nodes, whatever their ACLs are. Log in as a user with the role `root`.';
    return { draw: () => [heading('ZooKeeper'), empty('This view is for administrators', why)] };
  }
  const [route, , content] = TABS.find(([name]) => name === place.show) ?? TABS[0];
  const { path = '', after = '', id, member } = place;
  /** @type {any} */ let page;
  return {
    everyMs: 4_000,
    async load() {
      page = await get(`/v1/zookeeper/${route}`, { path: utf8(path), after: utf8(after), id }, { member });
    },
    draw: () => [
      heading('ZooKeeper', page?.zxid && muted(`${count(page.nodes, 'node')} · zxid ${page.zxid}`)),
      tabs(
        'Part',
        TABS.map(([show, title]) => [title, address('zookeeper', { show }), show === route]),
      ),
      route === 'connections' && members(member ?? state.cluster['view-of'].name),
      page?.importing &&
        notice(
          'warning',
          'An import has not finished, so clients are refused.',
          'If it was interrupted, run it again.',
        ),
      page && content(page, place),
    ],
  };
}

/** @param {any} page @param {Place} place */
function tree(page, place) {
  if (!page.nodes) return card('Tree', [], empty('No nodes', ADVICE));
  const path = place.path || '/';
  const parts = [...path.matchAll(/[^/]*\/|[^/]+/g)].map((part) =>
    nodeLink(path.slice(0, part.index + part[0].length).replace(/\/$/, ''), part[0]),
  );
  const list = h(
    'section',
    { class: 'card', 'aria-label': 'Children' },
    form(
      'search',
      (values) => (location.hash = address('zookeeper', { path: values.path.replace(/\/+$/, '') })),
      field({ name: 'path', label: 'Path', type: 'search', value: path, pattern: '/.*' }),
      h('button', {}, 'Go'),
    ),
    h('nav', { class: 'crumbs', 'aria-label': 'Path' }, ...parts),
    page.children.length
      ? h('ul', { class: 'tree' }, ...page.children.map((/** @type {any} */ one) => child(path, one)))
      : empty(page.node ? 'No children' : 'This node does not exist', ''),
    pages(page, place),
  );
  return h(
    'div',
    { class: page.node ? 'split' : 'stack', key: 'tree' },
    list,
    page.node && panel(path, page.node),
  );
}

/** @param {string} parent @param {{name:string, stat:any}} child */
function child(parent, { name, stat }) {
  const href = address('zookeeper', { path: `${parent.replace(/\/$/, '')}/${name}` });
  const isFolder = stat.children > 0;
  const about = [
    stat.session && 'ephemeral',
    isFolder && count(stat.children, 'child', 'children'),
    size(stat['data-bytes']),
  ];
  return h(
    'li',
    { key: href },
    h(
      'a',
      { href, class: isFolder && 'folder' },
      treeIcon(isFolder),
      text(name),
      muted(about.filter(Boolean).join(' · ')),
    ),
  );
}

/** @param {string} path @param {{data:any, acl:any[], stat:any}} node */
function panel(path, { data, acl, stat }) {
  const bytes = fromJson(data ?? '');
  const moment = (/** @type {number} */ ms, /** @type {string} */ zxid) => ms > 0 && `${time(ms)} · ${zxid}`;
  const rows = acl.map(({ scheme, id, permissions }, i) => ({
    key: String(i),
    cells: [scheme, text(id), PERMISSIONS.filter((_, bit) => permissions & (1 << bit)).join(', ') || 'none'],
  }));
  return h(
    'div',
    { class: 'stack panel' },
    card(
      label(utf8(path)),
      [
        stat.session && badge('ephemeral'),
        bytes && button('Download', () => download('data', [toArray(bytes)])),
      ],
      facts({
        Created: moment(stat['created-ms'], stat.czxid),
        Changed: moment(stat['changed-ms'], stat.mzxid),
        Version: number(stat.version),
        'Version of children': number(stat.cversion),
        'Version of ACL': number(stat.aversion),
        Session: stat.session && sessionLink(stat.session),
      }),
      valueBox(bytes, formatsOf(bytes)[0]),
    ),
    card('ACL', [], table(['Scheme', 'Id', 'Permissions'], rows)),
  );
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
    ],
  }));
  return card(
    'Sessions',
    [],
    rows.length
      ? table(['Session', 'Timeout', 'Ephemeral nodes'], rows)
      : place.id
        ? empty('This session has ended', '')
        : empty('No sessions', ADVICE),
    pages(page, place),
  );
}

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

/** @param {string} name */
const text = (name) => code(label(utf8(name)));

/** @param {string} path */
const nodeLink = (path, name = path) => link(address('zookeeper', { path }), text(name));

/** @param {string} id */
const sessionLink = (id) => link(address('zookeeper', { show: 'sessions', id }), code(id));
