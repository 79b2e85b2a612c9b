/** Requests to the public API of a member, with the user's login. */

import { percent, utf8 } from './bytes.js';
import { sentence } from './format.js';
import { host } from './host.js';

/** Time after which a read, and any other request, has failed. */
const READ_MS_MAX = 8_000;
const CHANGE_MS_MAX = 30_000;
const LOGOUT_PAUSE_MS = 2_000;
const TOKEN = 'synod-token';
const REFERRAL = /^only group 1 serves this request, so nothing was done: use its members at (\S+)\s*$/;
const UNKNOWN = 'The change may or may not have taken effect: check before you repeat it.';

let authorization = sessionStorage.getItem(TOKEN) ?? '';
/** Ends the reads of a view that was left. A browser has only six connections to a server. */
let reads = new AbortController();

export class ApiError extends Error {
  /** @param {string} message @param {number} status 0 without a response @param {string} [code] */
  constructor(message, status, code = '') {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/** The refusal of a request that only the first group serves, in etcd's or Consul's API. */
export class Referral extends ApiError {
  /** @param {string[]} endpoints those of the first group, with the reachable ones first */
  constructor(endpoints) {
    super('Only the first group has this data.', 421, 'referral');
    // The user logs in there, so a page with TLS never leads to one without.
    this.endpoints = endpoints.filter(
      (url) => url.startsWith('https://') || url.startsWith(`${location.protocol}//`),
    );
  }
}

export function cancelReads() {
  reads.abort();
  reads = new AbortController();
}

/**
 * Reads a resource. `member` names another member that answers.
 * @param {string} path @param {Record<string, any>} [query] byte strings and numbers
 * @param {{member?:string, signal?:AbortSignal}} [options]
 */
export async function get(path, query = {}, options = {}) {
  const pairs = Object.entries(query)
    .filter(([, value]) => value)
    .map(([name, value]) => `${name}=${percent(String(value))}`);
  return (
    await send('GET', pairs.length ? `${path}?${pairs.join('&')}` : path, undefined, {
      signal: readSignal(),
      ...options,
    })
  ).json();
}

/** Makes a call of etcd's JSON API that changes nothing. @param {string} name @param {object} [body] */
export async function read(name, body = {}) {
  return (await send('POST', `/v3/${name}`, body, { signal: readSignal() })).json();
}

/**
 * Makes a change. It is never repeated.
 * @param {string} path @param {object} [body] @param {{method?:string}} [options]
 */
export async function change(path, body = {}, { method = 'POST' } = {}) {
  try {
    return await (await send(method, path, body, { signal: AbortSignal.timeout(CHANGE_MS_MAX) })).json();
  } catch (/** @type {any} */ error) {
    // Errors with a code state the outcome themselves.
    const isKnown = error instanceof ApiError && (error.code || (error.status >= 400 && error.status < 500));
    throw isKnown ? error : new ApiError(`${error.message} ${UNKNOWN}`, 0);
  }
}

/**
 * Yields the responses of a streamed call.
 * @param {string} name @param {object} body @param {AbortSignal} signal
 */
export async function* stream(name, body, signal) {
  const response = await send('POST', `/v3/${name}`, body, { signal });
  const reader = /** @type {ReadableStream} */ (response.body)
    .pipeThrough(new TextDecoderStream())
    .getReader();
  let rest = '';
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    const lines = (rest + part.value).split('\n');
    rest = lines.pop() ?? '';
    for (const { result, error } of lines.map((line) => JSON.parse(line))) {
      if (error) throw new ApiError(sentence(error.message), error.http_code);
      yield result;
    }
  }
}

/**
 * Logs in. The tab stores a token, and never the password. A token needs a quorum: without one, the password
 * stays in memory until the page is closed.
 * @param {string} name @param {string} password
 */
export async function logIn(name, password) {
  authorization = `Basic ${btoa(utf8(`${name}:${password}`))}`;
  const status = await get('/status').catch((error) => {
    authorization = '';
    throw error;
  });
  const answer = status.leader && (await read('auth/authenticate', { name, password }).catch(() => null));
  if (answer) sessionStorage.setItem(TOKEN, (authorization = answer.token));
}

/**
 * Ends the token on all members, because a duplicated tab has it too. That needs a quorum, so it is retried
 * while the page is open. `report` gets the reason why the token is still valid, and in the end an empty one.
 * @param {(reason: string) => void} report
 */
export async function logOut(report) {
  const login = authorization;
  const hasToken = login === sessionStorage.getItem(TOKEN);
  forgetLogin();
  while (hasToken) {
    try {
      await send('POST', '/v1/logout', undefined, { login, signal: AbortSignal.timeout(READ_MS_MAX) });
      return report('');
    } catch (/** @type {any} */ error) {
      if (error.status === 401) return report('');
      report(error.message);
    }
    await new Promise((resolve) => setTimeout(resolve, LOGOUT_PAUSE_MS));
  }
}

export function forgetLogin() {
  authorization = '';
  sessionStorage.removeItem(TOKEN);
}

export const hasLogin = () => authorization !== '';

const readSignal = () => AbortSignal.any([reads.signal, AbortSignal.timeout(READ_MS_MAX)]);

/**
 * @param {string} method @param {string} path @param {object|undefined} body
 * @param {{member?:string, login?:string, signal:AbortSignal}} options @returns {Promise<Response>}
 */
async function send(method, path, body, { member, login = authorization, signal }) {
  const headers = new Headers({ 'x-requested-with': 'console' });
  if (login) headers.set('authorization', login);
  if (member) headers.set('synod-member', member);
  const response = await fetch(host.base() + path, {
    method,
    headers,
    signal,
    body: JSON.stringify(body),
    redirect: 'error',
    cache: 'no-store',
  }).catch(() => {
    throw new ApiError('The member does not respond.', 0);
  });
  if (response.ok) return response;
  // Consul's errors are plain text.
  const isText = path.startsWith('/consul/');
  const { error } = isText ? { error: await response.text() } : await response.json().catch(() => ({}));
  let message = String(error?.message ?? error ?? `the member responded with the status ${response.status}`);
  const referral = REFERRAL.exec(message);
  if (referral) throw new Referral(referral[1].split(','));
  if (message.endsWith('user name is empty'))
    message = 'etcd’s JSON API does not accept a certificate as a login. Log in with a password';
  throw new ApiError(sentence(message), response.status, error?.code);
}
