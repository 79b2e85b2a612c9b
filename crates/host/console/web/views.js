/** All views, in the order of the navigation. A new view adds a file to `views/`, and a line here. */

import { administration } from './views/administration.js';
import { charts } from './views/charts.js';
import { cluster } from './views/cluster.js';
import { elections } from './views/elections.js';
import { keys } from './views/keys.js';
import { leases } from './views/leases.js';
import { locks } from './views/locks.js';
import { ranges } from './views/ranges.js';
import { sagas } from './views/sagas.js';
import { services } from './views/services.js';
import { top } from './views/top.js';
import { transactions } from './views/transactions.js';
import { zookeeper } from './views/zookeeper.js';

/**
 * A view at one address. The page repeats `load` while it is visible, and shows its errors.
 * @typedef {object} OpenView
 * @property {() => Promise<unknown>} [load]
 * @property {number} [everyMs] pause between two loads
 * @property {() => import('./dom.js').Child[]} draw also called before the first load has ended
 * @property {() => void} [close]
 */
/** @typedef {(parameters:Record<string, string>) => OpenView} View */

/**
 * An entry of the navigation, with a tab for each view. Its icon is a path of 20 by 20.
 * @typedef {{title:string, icon:string, views:{name:string, title:string, create:View}[]}} Section
 */

/** @type {Section[]} */
export const SECTIONS = [
  {
    title: 'Cluster',
    icon: 'M8 3h4v4H8zM2 13h4v4H2zM14 13h4v4h-4zM9 7l-4 6M11 7l4 6M6 15h8',
    views: [
      { name: 'cluster', title: 'Health', create: cluster },
      { name: 'elections', title: 'Elections', create: elections },
      { name: 'ranges', title: 'Ranges', create: ranges },
    ],
  },
  {
    title: 'Activity',
    icon: 'M3 3v14h14M6 13l3-5 3 3 5-6',
    views: [
      { name: 'top', title: 'Top clients', create: top },
      { name: 'charts', title: 'Charts', create: charts },
    ],
  },
  {
    title: 'Keys',
    icon: 'M3 4h9M5 4v12h3M5 10h3M11 10h6M11 16h6',
    views: [{ name: 'keys', title: 'Keys', create: keys }],
  },
  {
    title: 'Coordination',
    icon: 'M4 9h12v8H4zM7 9V6a3 3 0 0 1 6 0v3',
    views: [
      { name: 'locks', title: 'Locks', create: locks },
      { name: 'leases', title: 'Leases', create: leases },
      { name: 'zookeeper', title: 'ZooKeeper', create: zookeeper },
      { name: 'services', title: 'Services', create: services },
    ],
  },
  {
    title: 'Transactions',
    icon: 'M3 7h14l-4-4M17 13H3l4 4',
    views: [
      { name: 'transactions', title: 'Transactions', create: transactions },
      { name: 'sagas', title: 'Sagas', create: sagas },
    ],
  },
  {
    title: 'Administration',
    icon: 'M3 6h14M3 14h14M7 3v6M13 11v6',
    views: [{ name: 'admin', title: 'Administration', create: administration }],
  },
];
