// @ts-check
/** The links between the views of the lab. They follow the user's work, so that no view loses it. */

import { compareAddress, isComparable, partsOf, readAddress, simAddress } from '../data/script.js';
import { byId } from '../shell/dom.js';
import { continueAt } from '../shell/past.js';

/** Scripts that a view has opened by itself. Until the user changes one, each view keeps its own example. */
export const examples = new Set();

/** Updates the links for the current address. */
export function followAddress() {
  const { place } = partsOf(location.hash);
  if (place === 'verdicts' || place === 'transfer') continueAt(byId(`place-${place}`), location.hash);
  if (place !== 'sim' && place !== 'compare') return;

  const { script, t } = readAddress(location.hash);
  if (script === null) return;
  const isOwn = !examples.has(script);
  if (place === 'compare') {
    continueAt(byId('place-compare'), location.hash);
    if (isOwn) leadToCluster(simAddress({ script, t }));
  } else {
    const link = byId('place-compare');
    if (isOwn && isComparable(script)) continueAt(link, compareAddress({ script, protocols: [], t }));
    else link.href = '#compare';
    leadToCluster(location.hash);
  }
}

/** @param {string} address */
function leadToCluster(address) {
  for (const id of ['place-sim', 'place-lab']) continueAt(byId(id), address);
}
