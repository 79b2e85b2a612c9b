/** The busiest clients and key prefixes of all APIs, and the latest slow requests. */

import { get } from '../api.js';
import { label, utf8 } from '../bytes.js';
import { h } from '../dom.js';
import { duration, short, size } from '../format.js';
import { isAdministrator } from '../state.js';
import { badge, bar, card, code, empty, heading, muted, note, notice, row, table } from '../widgets.js';

const TITLE = 'Top clients';
const RATES = ['Share of work', 'Reads/s', 'Writes/s', 'Failures/s', 'Bytes/s'];
const PHASES = ['Total', 'Queue', 'Disk', 'Quorum', 'Apply'];

/** @type {import('../views.js').View} */
export function top() {
  if (!isAdministrator()) {
    const why = 'It shows the keys of all users. Log in as a user with the role `root`.';
    return { draw: () => [heading(TITLE), empty('This view is for administrators', why)] };
  }
  /** @type {any} */ let report;
  return {
    load: async () => (report = await get('/top')),
    draw: () => [
      heading(TITLE),
      note('Recent requests to the members of this group, as in ', code('synod top'), '.'),
      report?.missing.length > 0 &&
        notice('warning', `No report from ${report.missing.join(', ')}`, 'Their clients are not counted.'),
      ...(report ? [clientsCard(report), prefixesCard(report), slowCard(report)] : []),
    ],
  };
}

/** @param {{clients:any[], work:number}} report */
function clientsCard({ clients, work }) {
  const rows = clients.map((one) => [
    client(one),
    request(one.api, one.operation, one.prefix),
    ...rates(one, work),
  ]);
  return tableCard('Clients', ['Client', 'Typical request', ...RATES], rows, 'No requests');
}

/** @param {{prefixes:any[], work:number}} report */
function prefixesCard({ prefixes, work }) {
  const rows = prefixes.map((one) => [text(one.prefix), one.api, ...rates(one, work)]);
  return tableCard('Key prefixes', ['Prefix', 'API', ...RATES], rows, 'No requests for keys');
}

/** @param {{slow:any[]}} report */
function slowCard({ slow }) {
  const rows = slow.map((one) => [
    client(one),
    row(request(one.api, one.operation, one.key), one.failed && badge('failed', 'bad')),
    `${duration(one['age-ms'])} ago, on ${one.member}`,
    ...PHASES.map((phase) => duration(one[`${phase.toLowerCase()}-ms`])),
  ]);
  return tableCard('Slow requests', ['Client', 'Request', 'Ended', ...PHASES], rows, 'No slow requests');
}

/**
 * @param {string} title @param {string[]} columns @param {import('../dom.js').Child[][]} rows
 * @param {string} ifEmpty
 */
function tableCard(title, columns, rows, ifEmpty) {
  const keyed = rows.map((cells, rank) => ({ key: String(rank), cells }));
  return card(title, [], rows.length ? table(columns, keyed) : empty(ifEmpty, ''));
}

/** @param {Record<string, number>} rates @param {number} totalWork */
function rates({ work, reads, writes, failures, bytes }, totalWork) {
  const share = totalWork ? work / totalWork : 0;
  return [
    row(bar(share), `${Math.round(100 * share)} %`),
    ...[reads, writes, failures].map(short),
    size(bytes),
  ];
}

/** @param {{user:string, address:string}} client */
const client = ({ user, address }) => row(user && text(user), code(address));

/** @param {string} api @param {string} operation @param {string} key */
const request = (api, operation, key) => h('span', {}, muted(api), ` ${operation} `, key && text(key));

/** @param {string} name */
const text = (name) => code(label(utf8(name)));
