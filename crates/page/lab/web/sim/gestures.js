// @ts-check
/** Menus of a node, a link and a message. They contain every fault that can be injected there. */

/** @typedef {import('../shell/menu.js').MenuItem} MenuItem */

/** Returns the menu of a node. @param {any} ctx @param {string} id @returns {MenuItem[]} */
export function nodeMenu({ v, forkable, line, inspect }, id) {
  const n = v.byId.get(id),
    others = v.nodes.filter((/** @type {any} */ x) => x.id !== id);
  /** @type {MenuItem[]} */ const items = [{ label: 'Inspect', action: () => inspect(id) }];
  if (!forkable) return items;
  const add = (/** @type {string} */ label, /** @type {string} */ text, note = '') =>
    items.push({ label, action: () => line(text), note });
  if (!n.up) add('Restart', `restart ${id}`, 'with the data on its disk');
  else {
    add('Crash', `crash ${id}`, 'loses everything that was not synced');
    if (n.paused) add('Resume', `resume ${id}`);
    else add('Pause', `pause ${id}`, 'it does not notice that time passes');
    add('Expire its timer', `timeout ${id}`, 'it starts an election');
    add('Write x = 1', `put x 1 on ${id}`);
    add('Read x', `get x on ${id}`);
  }
  items.push({ heading: 'Membership' });
  if (n.part === 'out') add('Add to the cluster', `add ${id}`, 'it gets a vote after it has caught up');
  else {
    if (n.part === 'learner') add('Promote to voter', `promote ${id}`);
    else if (n.role !== 'leader') add('Transfer leadership to it', `transfer ${id}`);
    add('Remove from the cluster', `remove ${id}`);
  }
  items.push({ heading: 'Network' });
  add('Isolate from all nodes', `isolate ${id}`);
  for (const x of others) {
    const cut = v.cuts.has(`${id}>${x.id}`) || v.cuts.has(`${x.id}>${id}`);
    add(`${cut ? 'Heal' : 'Cut'} the link to ${x.id}`, `${cut ? 'heal' : 'cut'} ${id} ${x.id}`);
  }
  if (v.cuts.size) add('Heal all links', 'heal');
  items.push({ heading: 'Clock' });
  add('Run 10% too fast', `clock ${id} rate 1.1`);
  add('Run 10% too slow', `clock ${id} rate 0.9`);
  add('Jump ahead by 200 ms', `clock ${id} jump 200ms`);
  items.push({ heading: 'Disk' });
  add('Stall for 500 ms', `disk ${id} stall 500ms`);
  add('Fill up', `disk ${id} full`);
  add('End all disk faults', `disk ${id} clear`);
  add('Lose unsynced writes', `disk ${id} lose-unsynced`, 'in its next crash');
  add('Tear a write', `disk ${id} tear`, 'its next crash leaves the last write incomplete');
  add('Flip a stored bit', `disk ${id} rot`);
  add('Erase the disk', `disk ${id} wipe`);
  return items;
}

/** Returns the menu of a link. @param {any} ctx @param {string} a @param {string} b @returns {MenuItem[]} */
export function linkMenu({ v, forkable, line }, a, b) {
  const cut = (/** @type {string} */ x, /** @type {string} */ y) => v.cuts.has(`${x}>${y}`),
    isCut = cut(a, b) || cut(b, a);
  if (!forkable) return [];
  /** @type {MenuItem[]} */ const items = [];
  if (!cut(a, b) || !cut(b, a))
    items.push({ label: 'Cut both directions', action: () => line(`cut ${a} ${b}`) });
  for (const [x, y] of [
    [a, b],
    [b, a],
  ])
    if (!cut(x, y)) items.push({ label: `Cut only ${x} to ${y}`, action: () => line(`cut ${x} -> ${y}`) });
  if (isCut) items.push({ label: 'Heal', action: () => line(`heal ${a} ${b}`) });
  return items;
}

/**
 * Returns the menu of a message. Its faults apply at the time when it was sent. @param {any} ctx
 * @param {any} m @returns {MenuItem[]}
 */
export function messageMenu({ forkable, line }, m) {
  if (!forkable) return [{ label: m.detail || m.name }];
  return [
    { label: 'Lose it', action: () => line(`lose m${m.m}`, m.sent) },
    { label: 'Delay it by 50 ms', action: () => line(`delay m${m.m} 50ms`, m.sent) },
    { label: 'Delay it by 500 ms', action: () => line(`delay m${m.m} 500ms`, m.sent) },
    { label: 'Deliver it twice', action: () => line(`duplicate m${m.m}`, m.sent) },
  ];
}
