#!/usr/bin/env node
/** Compares the rate of sagas with that of Restate. `--help` says more. */

import assert from 'node:assert/strict';
import { execFileSync, fork, spawn } from 'node:child_process';
import { once } from 'node:events';
import fs from 'node:fs';
import http from 'node:http';
import os from 'node:os';
import path from 'node:path';
import process from 'node:process';
import { json } from 'node:stream/consumers';
import { setTimeout as sleep } from 'node:timers/promises';
import { parseArgs } from 'node:util';
import { call, listen, STEPS } from './web.mjs';

const USAGE = `Measures sagas of three steps on one server of Restate, and then on one of Synod.

Usage: node benches/restate/sagas.mjs [--quick] [DIRECTORY]

  --quick    only check that it works; the figures mean nothing
  DIRECTORY  a directory on the disk to measure [default: .]

Run \`npm install --ignore-scripts --prefix benches/restate\` first. \`synod\` must be in the PATH. It needs
Linux with \`unshare\` and \`ip\`, because it runs in a network namespace that has only a loopback interface.
It takes two minutes, and fails unless the service has received each step of each saga.`;

const CALLERS = [1, 64];
const START_MS_MAX = 120_000;
const RESTATE = path.join(
  import.meta.dirname,
  `node_modules/@restatedev/restate-server-${process.platform}-${process.arch}/bin/restate-server`,
);

const { values: options, positionals } = parseArgs({
  options: { quick: { type: 'boolean' }, help: { type: 'boolean' } },
  allowPositionals: true,
});
const [warmupMs, runMs] = options.quick ? [200, 1_000] : [5_000, 20_000];

/** The steps that the service has received for each unfinished order. */
const received = new Map();
let lastOrder = 0;

if (options.help) console.log(USAGE);
else await compare();

/** Restate asks GitHub for its latest release at each start, and has no setting against that. */
function restartWithoutNetwork() {
  const addresses = Object.values(os.networkInterfaces()).flat();
  if (addresses.every((address) => address.internal)) return;
  const unshare = ['unshare', '--map-root-user', '--net', 'sh', '-c', 'ip link set lo up && exec "$@"', '-'];
  process.execve('/usr/bin/env', ['env', ...unshare, ...process.argv]);
}

async function compare() {
  restartWithoutNetwork();
  // Without a handler, a signal would end this script before it stops the servers.
  for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
  const service = await listen(http.createServer({ keepAliveTimeout: START_MS_MAX }, serve).unref());
  for (const program of [RESTATE, 'synod']) console.log(String(execFileSync(program, ['--version'])).trim());

  const rows = [];
  for (const callers of CALLERS) {
    const theirs = await measure(startRestate, service, callers);
    const ours = await measure(startSynod, service, callers);
    const cells = [theirs, ours].map((it) => `${it.rate.toFixed(0)}; ${it.p50} / ${it.p99}`);
    rows.push(`| ${callers} | ${cells.join(' | ')} | ${(ours.rate / theirs.rate).toFixed(1)} |`);
  }
  console.log('\n| callers | Restate: sagas/s; p50 / p99 ms | Synod: sagas/s; p50 / p99 ms | ratio |');
  console.log(['|---|---|---|---|', ...rows].join('\n'));
}

/** The service of all steps. It does no work, so that the orchestrators are compared. */
async function serve(request, response) {
  const { order } = await json(request).catch(() => ({}));
  received.get(order)?.add(request.url.slice(1));
  response.setHeader('content-type', 'application/json').end('{"receipt":"r7"}');
}

/** Starts a new server, and returns the rate and the latencies of its sagas. */
async function measure(start, service, callers) {
  await using stack = new AsyncDisposableStack();
  const { path: directory } = stack.use(
    fs.mkdtempDisposableSync(path.resolve(positionals[0] ?? '.', 'sagas-')),
  );
  const runSaga = await start(stack, directory, service);
  await load(runSaga, callers, warmupMs);

  const began = performance.now();
  const latencies = (await load(runSaga, callers, runMs)).sort((a, b) => a - b);
  const percentile = (share) => latencies[Math.floor(latencies.length * share)].toFixed(1);
  const rate = (1_000 * latencies.length) / (performance.now() - began);
  console.error(`${start.name.replace('start', '')}, callers: ${callers}, sagas: ${latencies.length}`);
  return { rate, p50: percentile(0.5), p99: percentile(0.99) };
}

/** Lets each caller run one saga after the other. Returns their latencies in milliseconds. */
async function load(runSaga, callers, durationMs) {
  const end = performance.now() + durationMs;
  const latencies = [];
  async function caller() {
    while (performance.now() < end) {
      const order = `order-${++lastOrder}`;
      const began = performance.now();
      received.set(order, new Set());
      assert.equal((await runSaga(order)).state, 'done');
      latencies.push(performance.now() - began);
      assert.deepEqual([...received.get(order)], STEPS);
      received.delete(order);
    }
  }
  await Promise.all(Array.from({ length: callers }, caller));
  return latencies;
}

async function startRestate(stack, directory, service) {
  const [fabric, admin, ingress] = await freePorts(3);
  const settings = `
    base-dir = ${JSON.stringify(directory)}
    disable-telemetry = true
    listen-mode = "tcp"
    bind-ip = "127.0.0.1"
    advertised-host = "127.0.0.1"
    bind-port = ${fabric}
    log-filter = "error,octocrab=off"
    admin.bind-address = "127.0.0.1:${admin}"
    ingress.bind-address = "127.0.0.1:${ingress}"`;
  const file = path.join(directory, 'restate.toml');
  fs.writeFileSync(file, settings);
  own(
    stack,
    spawn(RESTATE, ['--no-logo', '--config-file', file], { stdio: ['ignore', 'ignore', 'inherit'] }),
  );

  // By default, the SDK logs each invocation.
  const env = { ...process.env, RESTATE_LOGGING: 'ERROR' };
  const workflow = own(stack, fork(path.join(import.meta.dirname, 'workflow.mjs'), [service], { env }));
  const [port] = await once(workflow, 'message');
  await retry(() => call(admin, '/deployments', { uri: `http://127.0.0.1:${port}` }));

  const runSaga = (order) => call(ingress, '/shop/buy', { order }, { 'idempotency-key': order });
  // Its partitions start one by one, and an order's id selects one.
  await Promise.all(Array.from({ length: 200 }, (_, number) => retry(() => runSaga(`first-${number}`))));
  return runSaga;
}

async function startSynod(stack, directory, service) {
  const [peer, client] = await freePorts(2);
  const member = `--member=n1=127.0.0.1:${peer},127.0.0.1:${client}`;
  const words = ['serve', '--name=n1', member, `--data-dir=${directory}/n1`];
  own(stack, spawn('synod', words, { stdio: ['ignore', 'ignore', fs.openSync(`${directory}/log`, 'w')] }));
  await retry(() => call(client, '/readyz'));
  const registration = ['shop', `--http=http://127.0.0.1:${service}`, `--endpoints=127.0.0.1:${client}`];
  execFileSync('synod', ['participant', 'add', ...registration]);

  return async (order) => {
    const steps = STEPS.map((name, index) => ({
      name,
      service: 'shop',
      after: STEPS.slice(0, index).slice(-1),
      action: { post: { path: `/${name}`, body: { order } } },
      compensation: { post: { path: '/undo', body: { order } } },
    }));
    const { saga } = await call(client, '/v1/sagas', { name: 'buy', steps, order: { id: order } });
    return call(client, `/v1/sagas/${saga}?wait=60s`);
  };
}

/** Ends a process with the measurement, or else with this script. */
function own(stack, child) {
  const kill = () => child.kill('SIGKILL');
  const exited = once(child, 'exit');
  process.on('exit', kill);
  stack.defer(() => (kill(), exited));
  return child;
}

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => http.createServer());
  const ports = await Promise.all(servers.map(listen));
  await Promise.all(servers.map((server) => once(server.close(), 'close')));
  return ports;
}

async function retry(operation) {
  for (const end = performance.now() + START_MS_MAX; ; await sleep(100)) {
    try {
      return await operation();
    } catch (error) {
      if (performance.now() > end) throw error;
    }
  }
}
