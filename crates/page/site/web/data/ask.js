// @ts-check
/**
 * Connection to the laboratory in a web worker. Replaces the page's module of the same name, which asks a
 * server.
 */

/** Address of the installation guide; null if Synod is installed. @type {string|null} */
export const installation = 'install.html';

/** Message if the worker does not start, for example in a browser without module workers. */
const NO_WORKER = 'The simulator cannot be loaded. Reload the page, or use a newer browser.';

/**
 * @typedef {{line:string, content:any, body:ArrayBuffer, percent:number, resolve:(answer:Response) => void}}
 * Waiting
 */

/** Time for the page to draw a recorded answer before the simulator takes the processor, in milliseconds. */
const DRAW_MS = 200;

/**
 * Answers that were recorded when the site was built, by request: what the landing view needs. So its picture
 * does not wait for the simulator.
 * @type {Promise<Record<string, string>>}
 */
const recorded = fetch(new URL('recorded.json', import.meta.url))
  .then((file) => file.json())
  .catch(() => ({}));

/** @type {Map<number, Waiting>} by number of the request, oldest first */ const waiting = new Map();
/** The compiled simulator, for further workers. @type {WebAssembly.Module|null} */ let simulator = null;
/** @type {Worker|null} */ let worker = null;
let asked = 0,
  starting = 0,
  isBroken = false;

/** Starts the worker and sends it all waiting requests. */
function start() {
  clearTimeout(starting);
  worker = new Worker(new URL('../worker.js', import.meta.url), { type: 'module' });
  worker.postMessage({ simulator });
  worker.onmessage = ({ data: { id, percent, status, body, simulator: compiled } }) => {
    if (compiled) {
      simulator = compiled;
      keepSite();
    }
    const asked = waiting.get(id);
    if (!asked) return;
    if (percent !== undefined) asked.percent = percent;
    else {
      waiting.delete(id);
      asked.resolve(new Response(body, { status }));
    }
  };
  worker.onerror = () => {
    isBroken = true;
    for (const { resolve } of waiting.values()) resolve(json({ error: NO_WORKER }, 503));
    waiting.clear();
  };
  for (const id of waiting.keys()) send(id);
}

/** Starts the worker after the page had time to draw the last answer. */
function startSoon() {
  clearTimeout(starting);
  starting = window.setTimeout(start, DRAW_MS);
}

/**
 * Starts the service worker, which keeps the site for use without a network. It loads every file, so it comes
 * after the simulator. Some browsers refuse it, for example in private windows.
 */
function keepSite() {
  navigator.serviceWorker?.register(new URL('../offline.js', import.meta.url)).catch(() => {});
}

/** @param {any} value @param {number} [status] */
function json(value, status = 200) {
  return new Response(JSON.stringify(value), { status });
}

/** @param {number} id */
function send(id) {
  const { line, body } = /** @type {Waiting} */ (waiting.get(id));
  worker?.postMessage({ id, line, body });
}

/**
 * Cancels a request. The worker is busy with the oldest one, and only the end of the worker stops that.
 * @param {number} id
 */
function cancel(id) {
  const [busy] = waiting.keys();
  if (!waiting.delete(id) || id !== busy) return;
  worker?.terminate();
  start();
}

/** Returns the progress of a script's simulation in percent, or null if it is not running. @param {any} script */
function progress(script) {
  const run = [...waiting.values()].find(({ content }) => content === script);
  return json(run?.percent ?? null);
}

/** Sends a request, as `fetch` does. @param {string} path @param {RequestInit} [options] */
export async function ask(path, { method = 'GET', body: content = '', signal } = {}) {
  // All other paths name files of the site.
  if (!path.startsWith('/api/')) return fetch(path, { signal });
  if (isBroken) return json({ error: NO_WORKER }, 503);
  // The worker is busy with the simulation.
  if (path === '/api/run/progress') return progress(content);
  const id = ++asked,
    line = `${method} ${path}\n`,
    body = await new Response(content).arrayBuffer(),
    known = (await recorded)[`${line}${content}`];
  signal?.throwIfAborted();
  /** @type {Promise<Response>} */
  const answer = new Promise((resolve, reject) => {
    waiting.set(id, { line, content, body, percent: 0, resolve });
    signal?.addEventListener('abort', () => {
      cancel(id);
      reject(signal.reason);
    });
  });
  // The worker answers recorded requests too, and keeps the run for later ones.
  if (known) waiting.get(id)?.resolve(new Response(known));
  if (worker) send(id);
  else if (known) startSoon();
  else start();
  return answer;
}

/** Opens the event stream of the live cluster. It is closed, because a web page cannot start processes. */
export function listen() {
  const stream = Object.assign(new EventTarget(), {
    readyState: EventSource.CLOSED,
    onerror() {},
    close() {},
  });
  setTimeout(() => stream.onerror());
  return /** @type {EventSource} */ (/** @type {unknown} */ (stream));
}
