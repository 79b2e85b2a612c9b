// @ts-check
/** Configurations of Paxos in a system without clocks, as `/api/flp` describes them. */

import { request } from './request.js';

/**
 * @typedef {{decided:number|null, mark:'bivalent'|'zero'|'one'|'unknown', found:number[],
 *   searched:number|null}} Outlook
 * @typedef {Outlook & {step:string, what:string}} Choice
 * @typedef {{id:string, wants:number|null, state:[string,string][]}} Member
 * @typedef {Outlook & {members:Member[], enabled:Choice[], turn:{due:string,
 *   before:string[]|null}|null}} View
 */

/** Returns the configuration after a schedule. @param {string[]} steps @returns {Promise<View>} */
export function configurationAfter(steps) {
  return request('/api/flp', { body: { steps } });
}
