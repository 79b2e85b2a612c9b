/** The groups of the cluster, their ranges with size and load, and the move in progress. */

import { get } from '../api.js';
import { label, utf8 } from '../bytes.js';
import { duration, number, size } from '../format.js';
import {
  badge,
  bar,
  card,
  code,
  empty,
  facts,
  heading,
  muted,
  notice,
  prose,
  row,
  table,
} from '../widgets.js';

/**
 * @typedef {{bytes?:number, load?:number}} Usage
 * @typedef {{keyspace:string, start:string, end?:string}} Span
 * @typedef {Usage & {id:number, state:string, problem?:string, ranges:number, endpoints:string[]}} Group
 * @typedef {Span & {from:number, to:number, 'copied-bytes':number, 'waits-for'?:string}} Move
 * @typedef {{groups:Group[], ranges:(Span & Usage & {group:number})[], moving?:Move, balancer?:boolean,
 *   'clock-error-max-us'?:number}} Layout
 */

/** @type {import('../views.js').View} */
export function ranges() {
  /** @type {Layout|undefined} */ let layout;
  function draw() {
    if (!layout) return [heading('Ranges')];
    if (layout.groups.length > 1) return [heading('Ranges'), groupsCard(layout), rangesCard(layout)];
    return [
      heading('Ranges'),
      empty('One group has all keys', '`synod group add` divides linearizable keyspaces among more members.'),
    ];
  }
  return { draw, load: async () => (layout = await get('/v1/groups')) };
}

/** @param {Layout} layout */
function groupsCard({ groups, balancer, 'clock-error-max-us': error = 0 }) {
  const usage = usageCells(groups);
  const rows = groups.map((group) => ({
    key: String(group.id),
    cells: [
      String(group.id),
      row(badge(group.state), group.problem && badge(group.problem.replace('-', ' '), 'bad')),
      number(group.ranges),
      ...usage(group),
      row(...group.endpoints.map(code)),
    ],
  }));
  return card(
    'Groups',
    [],
    facts({ Balancer: balancer ? 'on' : 'off', 'Declared clock error': duration(error / 1000) }),
    table(['Group', 'State', 'Ranges', 'Size', 'Operations per second', 'Members'], rows),
  );
}

/** @param {Layout} layout */
function rangesCard({ ranges, moving }) {
  const usage = usageCells(ranges);
  const rows = ranges.map((range) => ({
    key: `${range.keyspace}/${range.start}`,
    cells: [
      range.keyspace,
      range.start ? code(label(utf8(range.start))) : muted('the first key'),
      range.end ? code(label(utf8(range.end))) : muted('the end'),
      row(
        String(range.group),
        moving?.keyspace === range.keyspace &&
          moving.start === range.start &&
          badge(`moving to ${moving.to}: ${size(moving['copied-bytes'])} copied`, 'warning'),
      ),
      ...usage(range),
    ],
  }));
  const columns = ['Keyspace', 'From', 'Before', 'Group', 'Size', 'Operations per second'];
  const obstacle = moving?.['waits-for'];
  return card(
    'Ranges by key',
    [],
    obstacle && notice('info', 'The move waits', ...prose(obstacle)),
    table(columns, rows),
  );
}

/** Returns a function that shows an item's size and load, as shares of these items. @param {Usage[]} all */
function usageCells(all) {
  /** @param {keyof Usage} field @param {(value:number) => string} show */
  function column(field, show) {
    const total = all.reduce((sum, item) => sum + (item[field] ?? 0), 0);
    return (/** @type {Usage} */ { [field]: value }) =>
      value === undefined ? muted('not measured yet') : row(bar(value / total), show(value));
  }
  const columns = [column('bytes', size), column('load', number)];
  return (/** @type {Usage} */ item) => columns.map((cell) => cell(item));
}
