// @ts-check
/**
 * Connection to the laboratory's server. Other modules send requests with `request.js`. The static site
 * replaces this module by one with the same exports, which asks a web worker
 * (`crates/page/site/web/data/ask.js`).
 */

/** Address of the installation guide; null if Synod is installed. @type {string|null} */
export const installation = null;

/** Sends a request, as `fetch` does. @param {string} path @param {RequestInit} [options] */
export function ask(path, options) {
  return fetch(path, options);
}

/** Opens the event stream of the live cluster. */
export function listen() {
  return new EventSource('/api/live');
}
