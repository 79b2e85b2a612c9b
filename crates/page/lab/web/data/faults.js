// @ts-check
/** Descriptions of the faults in the fault matrix. */

/** @type {Record<string, string>} */
const FAULTS = {
  crash: 'A node crashes and restarts.',
  'crash-leader': 'The leader crashes and restarts.',
  'crash-twice': 'A node crashes, restarts, and soon crashes again.',
  'power-loss': 'All nodes lose power at the same time.',
  pause: 'A node stops for a while and does not notice it.',
  cut: 'The link between two nodes is cut.',
  'one-way-cut': 'A link is cut in one direction only.',
  isolate: 'One node is cut off from all others.',
  partition: 'The network splits into groups.',
  'quorum-loss': 'All nodes reach only one other node, which is not the leader.',
  constrained: 'The leader is isolated, and the others reach only one node.',
  chained: 'Each node reaches only its neighbours.',
  bridge: 'The leader reaches only one node, which reaches all others.',
  loss: 'Messages are lost.',
  duplicate: 'Messages arrive twice.',
  reorder: 'Messages arrive in a different order.',
  late: 'Messages arrive up to two seconds late, while nodes crash and restart.',
  latency: 'The network is slow.',
  'clock-rate': 'A clock runs too fast or too slow.',
  'clock-jump': 'A clock jumps ahead.',
  timeout: 'An election timeout expires early.',
  'disk-stall': 'A disk does not answer for a while.',
  'disk-slow': 'A disk is slow.',
  'torn-write': 'A crash interrupts a write to the disk.',
  'lose-unsynced': 'A crash loses all writes that were not synced.',
  'failed-sync': 'A disk reports that a sync has failed.',
  'disk-full': 'A disk is full for a while.',
  rot: 'A stored bit changes, on a minority of the disks.',
  'lost-disk': 'A minority of the nodes lose their disks.',
  storm: 'Many nodes start elections while others crash.',
  duel: 'Two candidates ask for votes at once, and voters crash between the requests.',
  relay: 'Leaders fail repeatedly before a majority has their entries.',
  'figure-8':
    'A new leader copies an old entry to a majority, but none of its own (the Raft paper, figure 8).',
  deposed: 'An isolated former leader still receives requests.',
  'stale-replies': 'Votes and acknowledgements arrive one or two elections late.',
  'members-change': 'Nodes join and leave while others crash.',
  'member-replaced': 'A node loses its disk, and a new node replaces it.',
  'lease-drift': 'Reads use leases, and clocks differ by as much as leases allow.',
  'older-copy': 'A node restarts with an older copy of its files.',
  'log-cut': 'A node restarts with a log that lacks its end.',
  'two-processes': 'Two processes run on copies of the same files.',
  'damaged-state': 'Parts of the stored state become unreadable on any nodes, or a minority lose all of it.',
  'diverged-state': 'The state of one node changes, and its checksums stay valid.',
  'older-copy-unseen': 'A node restarts with older files, and the nodes that could detect it are down.',
  'majority-down': 'A majority of the nodes crash and stay down.',
  'majority-cut-off': 'A majority of the nodes stay isolated.',
  'majority-lies': 'All disks report syncs that they did not do, and then all nodes lose power.',
  'lease-broken':
    'The clock of a former leader is slower than leases allow, so that it serves reads for too long.',
};

/** Describes a fault of the matrix in a sentence. @param {string} name */
export function aboutFault(name) {
  return FAULTS[name] ?? '';
}
