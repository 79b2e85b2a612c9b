/** The services and nodes of Consul's catalog, with their health. Failing ones come first. */

import { get } from '../api.js';
import { h } from '../dom.js';
import { number } from '../format.js';
import { address } from '../state.js';
import { badge, card, code, empty, field, form, heading, link, muted, note, row, table } from '../widgets.js';

/** Maximum number of rows of a table, and of characters of a check's output. */
const ROWS_MAX = 50;
const OUTPUT_MAX = 300;
/** From the worst status to the best. @type {Record<string, import('../widgets.js').Tone>} */
const TONES = { critical: 'bad', warning: 'warning', passing: 'good' };
const STATUSES = Object.keys(TONES);

/** Reads this member's state, which needs no quorum. @param {string} path */
const catalog = (path) => get(`/consul/v1/${path}`, { stale: true });
/** @param {string} service @returns {Promise<any[]>} */
const instancesOf = (service) => catalog(`health/service/${encodeURIComponent(service)}`);
/** Returns the position of the worst status. @param {any[]} checks */
const rank = (checks) =>
  checks.reduce((worst, { Status }) => Math.min(worst, STATUSES.indexOf(Status)), STATUSES.length - 1);

/** @type {import('../views.js').View} */
export function services({ service, search = '' }) {
  /** @type {(() => import('../dom.js').Child[])|undefined} */ let cards;
  const load = async () => (cards = await (service ? instances(service, search) : overview(search)));
  const draw = () => [
    heading(service ? `Service ${service}` : 'Services', service && link('#services', 'All services')),
    form(
      'search',
      (values) => (location.hash = address('services', { service, ...values })),
      field({ name: 'search', label: 'Part of a name', type: 'search', value: search }),
      h('button', {}, 'Search'),
    ),
    ...(cards?.() ?? []),
  ];
  return { load, draw, everyMs: 4_000 };
}

/** @param {string} search */
async function overview(search) {
  const [tags, nodes, checks] = await Promise.all(
    ['catalog/services', 'catalog/nodes', 'health/state/any'].map(catalog),
  );
  /** @type {Map<string, any[]>} */ const owned = new Map();
  for (const check of checks) {
    const owner = check.ServiceName ? `service ${check.ServiceName}` : `node ${check.Node}`;
    if (!owned.get(owner)?.push(check)) owned.set(owner, [check]);
  }
  const all = Object.keys(tags).map((key) => ({ key, checks: owned.get(`service ${key}`) ?? [] })),
    found = worstFirst(all, search);
  // An instance also fails with its node. One request at a time leaves connections for the cluster's status.
  /** @type {{key:string, checks:any[], ranks:number[]}[]} */ const shown = [];
  for (const { key } of found.slice(0, ROWS_MAX)) {
    const each = (await instancesOf(key)).map(({ Checks }) => Checks);
    shown.push({ key, checks: each.flat(), ranks: each.map(rank) });
  }
  /** @type {any[]} */ const hosts = worstFirst(
    nodes.map((/** @type {any} */ { Node, Address }) => {
      return { key: Node, checks: owned.get(`node ${Node}`) ?? [], Address };
    }),
    search,
  );
  return () => [
    listCard('Services', ['Service', 'Instances', 'Tags'], worstFirst(shown, ''), found.length, (one) => [
      link(address('services', { service: one.key }), code(one.key)),
      summary(one.ranks),
      tagList(tags[one.key]),
    ]),
    listCard('Nodes', ['Node', 'Address', 'Checks'], hosts, hosts.length, (one) => [
      one.key,
      code(one.Address),
      checkList(one.checks),
    ]),
  ];
}

/** @param {string} service @param {string} search */
async function instances(service, search) {
  const all = (await instancesOf(service)).map(({ Node, Service, Checks }) => {
    return { key: `${Node.Node}/${Service.ID}`, checks: Checks, Node, Service };
  });
  const found = worstFirst(all, search),
    columns = ['Instance', 'Node', 'Address', 'Tags', 'Checks'];
  return () => [
    listCard('Instances', columns, found, found.length, ({ Node, Service, checks }) => [
      code(Service.ID),
      Node.Node,
      code(`${(Service.Address || Node.Address).replace(/.*:.*/, '[$&]')}:${Service.Port ?? 0}`),
      tagList(Service.Tags),
      checkList(checks),
    ]),
  ];
}

/** @template {{key:string, checks:any[]}} T @param {T[]} items @param {string} search */
function worstFirst(items, search) {
  return items.filter(({ key }) => key.includes(search)).sort((a, b) => rank(a.checks) - rank(b.checks));
}

/**
 * @template {{key:string}} T
 * @param {string} title @param {string[]} columns @param {T[]} items @param {number} total
 * @param {(item:T) => import('../dom.js').Child[]} cells
 */
function listCard(title, columns, items, total, cells) {
  const rows = items.slice(0, ROWS_MAX).map((item) => ({ key: item.key, cells: cells(item) })),
    advice = 'Clients register them through Consul’s API, which `--listen-consul` opens.';
  return card(
    title,
    [],
    total ? table(columns, rows) : empty(`No ${title.toLowerCase()} found`, advice),
    total > ROWS_MAX && note(`${number(total - ROWS_MAX)} more: search by name.`),
  );
}

/** Counts instances by their status. @param {number[]} ranks */
function summary(ranks) {
  const counts = STATUSES.map((_, at) => ranks.filter((one) => one === at).length);
  return row(...STATUSES.map((name, at) => counts[at] > 0 && badge(`${counts[at]} ${name}`, TONES[name])));
}

/** @param {string[]|null} tags */
const tagList = (tags) => (tags?.length ? row(...tags.map((tag) => badge(tag))) : muted('none'));

/** @param {any[]} checks */
function checkList(checks) {
  const lines = checks.map(({ Status, Name, CheckID, Output }) =>
    row(
      badge(Status, TONES[Status]),
      Name || CheckID,
      Status !== 'passing' && muted(Output.slice(0, OUTPUT_MAX)),
      Status !== 'passing' && Output.length > OUTPUT_MAX && muted('… (the health API has all of it)'),
    ),
  );
  return lines.length ? h('div', {}, ...lines) : muted('none');
}
