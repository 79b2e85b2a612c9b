/** The server of this page: a member. The demo serves `demo.js` in place of this file. */

/**
 * @typedef {object} Host
 * @property {() => string} base address of the API, without a slash at its end
 * @property {() => string} endpoint the same for the command line
 * @property {() => Promise<void>} [load] runs before each request for the cluster's status
 * @property {() => Node} [bar] controls above every view
 * @property {(name:string) => Node|undefined} [controls] controls of a member
 */

const base = () => new URL('..', location.href).href.slice(0, -1);

/** @type {Host} */
export const host = { base, endpoint: base };
