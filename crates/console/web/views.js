/** All views, in the order of the navigation. A new data model adds a file to `views/`, and a line here. */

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
 * The name in the address, the title, the icon as a path of 20 by 20, and the view.
 * @type {[string, string, string, View][]}
 */
export const VIEWS = [
  ['cluster', 'Cluster', 'M8 3h4v4H8zM2 13h4v4H2zM14 13h4v4h-4zM9 7l-4 6M11 7l4 6M6 15h8', cluster],
  ['charts', 'Charts', 'M3 3v14h14M6 13l3-5 3 3 5-6', charts],
  ['elections', 'Elections', 'M2 4h16M2 16h16M5 4l5 12 5-12', elections],
  ['keys', 'Keys', 'M3 4h9M5 4v12h3M5 10h3M11 10h6M11 16h6', keys],
  ['leases', 'Leases', 'M5 3h10L5 17h10z', leases],
  ['locks', 'Locks', 'M4 9h12v8H4zM7 9V6a3 3 0 0 1 6 0v3', locks],
  ['services', 'Services', 'M2 10h4l2-6 4 12 2-6h4', services],
  ['zookeeper', 'ZooKeeper', 'M10 2l5 7h-3l4 6H4l4-6H5zM10 15v3', zookeeper],
  ['transactions', 'Transactions', 'M3 7h14l-4-4M17 13H3l4 4', transactions],
  ['ranges', 'Ranges', 'M2 6h16v8H2zM7 6v8M12 6v8', ranges],
  ['sagas', 'Sagas', 'M2 5h7M6 10h8M11 15h7', sagas],
  ['admin', 'Administration', 'M3 6h14M3 14h14M7 3v6M13 11v6', administration],
];
