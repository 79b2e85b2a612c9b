/**
 * Prints the answers that the page needs for its first picture, as JSON by request. `data/ask.js` returns
 * them while the simulator loads.
 *
 * `build.sh` runs this with Node.js in the site's folder.
 */

import { readFile } from 'node:fs/promises';
import { pathToFileURL } from 'node:url';

/** @param {string} file */
const load = (file) => import(pathToFileURL(file).href);

/** Stands for the global scope of the web worker. */
const worker = (globalThis.self = {});
await load('worker.js');
worker.onmessage({ data: { simulator: await WebAssembly.compile(await readFile('synod.wasm')) } });

const answers = {};

/** Sends a request, and records the answer. */
async function ask(line, content = '') {
  const body = new TextEncoder().encode(content).buffer;
  const answer = await new Promise((resolve) => {
    worker.postMessage = (message) => message.status && resolve(message);
    worker.onmessage({ data: { id: 1, line: `${line}\n`, body } });
  });
  const text = await new Response(answer.body).text();
  if (answer.status !== 200) throw new Error(`${line}: ${text}`);
  answers[`${line}\n${content}`] = text;
  return JSON.parse(text);
}

await ask('GET /api/about');
const { THREE_NODES } = await load('data/script.js'),
  { hash, until } = await ask('POST /api/run', THREE_NODES);
await ask(`GET /api/events?run=${hash}&from=0&to=${until + 1}`);
console.log(JSON.stringify(answers));
