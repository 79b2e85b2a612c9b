/** The saga as a handler of Restate. The argument is the service's port. */

import * as restate from '@restatedev/restate-sdk';
import http2 from 'node:http2';
import process from 'node:process';
import { call, listen, STEPS } from './web.mjs';

const service = Number(process.argv[2]);

async function buy(context, input) {
  const compensations = [];
  try {
    for (const step of STEPS) {
      compensations.unshift(() => context.run(`undo ${step}`, () => call(service, '/undo', input)));
      await context.run(step, () => call(service, `/${step}`, input));
    }
  } catch (error) {
    if (error instanceof restate.TerminalError) for (const compensate of compensations) await compensate();
    throw error;
  }
  return { state: 'done' };
}

const services = [restate.service({ name: 'shop', handlers: { buy } })];
process.on('disconnect', () => process.exit());
process.send(await listen(http2.createServer(restate.createEndpointHandler({ services }))));
