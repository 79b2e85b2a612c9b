/** HTTP on the loopback interface, the same for both systems. */

import { once } from 'node:events';
import http from 'node:http';
import { text } from 'node:stream/consumers';

/** The steps of the saga, in their order. Each is a path of the service. */
export const STEPS = ['hold', 'pay', 'issue'];

const agent = new http.Agent({ keepAlive: true });

/** Returns the JSON of a response, and throws unless it is a success. With a body, the request is a POST. */
export async function call(port, path, body, headers = {}) {
  const method = body ? 'POST' : 'GET';
  const type = body ? { 'content-type': 'application/json' } : {};
  const request = http.request({
    host: '127.0.0.1',
    port,
    path,
    method,
    agent,
    headers: { ...type, ...headers },
  });
  const [response] = await once(request.end(body && JSON.stringify(body)), 'response');
  const answer = await text(response);
  if (response.statusCode >= 300) throw new Error(`${method} ${path}: ${response.statusCode} ${answer}`);
  return answer.startsWith('{') ? JSON.parse(answer) : answer;
}

/** Starts a server on a free port, and returns that port. */
export async function listen(server) {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  return server.address().port;
}
