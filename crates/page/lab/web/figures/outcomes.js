// @ts-check
/** One sentence on the end of a run of Raft that the reader has varied. */

import { entry, isDone, leads } from './simulation.js';

/**
 * @typedef {import('./simulation.js').State} State
 * @typedef {import('./moment.js').Outcome} Outcome
 */

/** @param {State} state @returns {Outcome} */
export function whoLeads(state) {
  const leader = leaderOf(state);
  if (leader) return { kind: 'good', says: `${leader.id} leads term ${leader.term}.` };
  if (hasMajority(state)) return { kind: 'open', says: 'The nodes have not elected a leader yet.' };
  return { kind: 'open', says: 'No two nodes can reach each other, so nobody can lead or commit.' };
}

/** Tells what has become of Ann's write. @param {string} value @returns {(state:State) => Outcome} */
export function fateOf(value) {
  return (state) => {
    const leader = leaderOf(state);
    if (!leader) return whoLeads(state);

    const who = `${leader.id} leads term ${leader.term}`;
    const kept = entry(leader, value)?.state;
    const isTold = isDone(state, value);
    if (kept === 'committed' && isTold)
      return { kind: 'good', says: `${who}, and the ${value} is committed, as Ann was told.` };
    if (kept === 'committed')
      return { kind: 'open', says: `${who}, and the ${value} is committed, but Ann never hears “done”.` };
    if (kept) return { kind: 'open', says: `${who}, but has not committed the ${value} yet.` };
    if (isTold || state.nodes.some((node) => entry(node, value)?.state === 'committed'))
      return { kind: 'bad', says: `${who} without the ${value}, so a committed entry is lost.` };
    return { kind: 'none', says: `${who} without the ${value}, but Ann was never told “done”.` };
  };
}

/** @param {State} state */
function hasMajority({ nodes }) {
  return nodes.filter(({ role, isCutOff }) => role !== 'crashed' && !isCutOff).length > nodes.length / 2;
}

/** Returns the newest leader, if it reaches a majority. @param {State} state */
function leaderOf(state) {
  const leaders = state.nodes.filter((node) => leads(node) && !node.isCutOff);
  return hasMajority(state) ? leaders.sort((a, b) => b.term - a.term)[0] : undefined;
}
