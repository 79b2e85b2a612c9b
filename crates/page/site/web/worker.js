// @ts-check
/** Web worker that answers the page's requests with the WebAssembly module. */

/** @typedef {{memory:WebAssembly.Memory, request:(length:number) => number, answer:() => number, body:() => number, body_length:() => number}} Laboratory */
/** @typedef {{id:number, line:string, body:ArrayBuffer}} Asked */

const worker = /** @type {any} */ (self);
/** Message of the last panic. */ let panic = '';
/** Number of the current request. */ let current = 0;
/** @type {WebAssembly.Module|null} */ let simulator = null;
/** @type {Promise<Laboratory>|null} */ let laboratory = null;

/** Downloads and compiles the simulator. The page keeps it for the next worker. */
async function download() {
  const { ok, status, body } = await fetch(new URL('synod.wasm', import.meta.url));
  if (!ok) throw new Error(`synod.wasm: HTTP status ${status}`);
  // Browsers insist on this content type, and some hosts do not send it.
  const wasm = new Response(body, { headers: { 'content-type': 'application/wasm' } }),
    compiled = await WebAssembly.compileStreaming(wasm);
  worker.postMessage({ simulator: compiled });
  return compiled;
}

async function start() {
  simulator ??= await download();
  /** @type {any} */ let exports;
  const page = {
    now: () => performance.now(),
    progress: (/** @type {number} */ percent) => worker.postMessage({ id: current, percent }),
    panicked: (/** @type {number} */ at, /** @type {number} */ length) => {
      panic = new TextDecoder().decode(new Uint8Array(exports.memory.buffer, at >>> 0, length));
    },
  };
  ({ exports } = await WebAssembly.instantiate(simulator, { page }));
  return exports;
}

/** @param {Laboratory} laboratory @param {Asked} asked */
function answer({ memory, request, answer, body, body_length }, asked) {
  current = asked.id;
  const line = new TextEncoder().encode(asked.line);
  // Addresses are unsigned; WebAssembly returns them as signed numbers.
  const from = request(line.length + asked.body.byteLength) >>> 0,
    text = new Uint8Array(memory.buffer, from);
  text.set(line);
  text.set(new Uint8Array(asked.body), line.length);
  const status = answer(),
    at = body() >>> 0;
  return { status, body: memory.buffer.slice(at, at + (body_length() >>> 0)) };
}

worker.onmessage = async (/** @type {MessageEvent<any>} */ { data }) => {
  // The first message has the simulator, if an earlier worker has compiled it.
  if ('simulator' in data) {
    simulator = data.simulator;
    laboratory = start();
    return;
  }
  let isLoaded = false;
  try {
    const loaded = await (laboratory ??= start());
    isLoaded = true;
    const { status, body } = answer(loaded, data);
    worker.postMessage({ id: data.id, status, body }, [body]);
  } catch (error) {
    // After a panic, or without memory, an instance is not usable. The next request gets a new one.
    laboratory = null;
    const why = isLoaded
      ? `The simulator stopped: ${panic || error}. Try a shorter run.`
      : `The simulator cannot be loaded: ${error}. Check your connection, and reload the page.`;
    panic = '';
    worker.postMessage({ id: data.id, status: 500, body: JSON.stringify({ error: why }) });
  }
};
