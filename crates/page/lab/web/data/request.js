// @ts-check
/** Requests to the laboratory, with JSON as the body and the answer. */

import { ask } from './ask.js';

/** @typedef {Parameters<typeof JSON.parse>[1]} Reviver */

/** Maximum length of an answer that is quoted when it is not JSON. */
const QUOTED_MAX = 200;

/** An error that the server reported. `line` is the line of the script that it concerns, or 0. */
export class LabError extends Error {
  /** @param {string} message @param {number} [line] @param {number} [status] */
  constructor(message, line = 0, status = 400) {
    super(message);
    this.line = line;
    this.status = status;
  }
}

/**
 * Sends a request and returns its answer: JSON, or else text. A request with a body is a POST.
 * An object as the body is sent as JSON. Throws `LabError` if the server refuses, and `Error` without a
 * server.
 * @param {string} path
 * @param {{body?:object|string, signal?:AbortSignal, reviver?:Reviver}} [options] @returns {Promise<any>}
 */
export async function request(path, { body, signal, reviver } = {}) {
  const response = await ask(path, { ...post(body), signal }).catch(() => {
    throw new Error('The laboratory does not answer. Is it still running?');
  });
  const text = await response.text();
  const answer = parsed(text, reviver);
  if (response.ok) return answer;
  const why =
    answer.error ?? `The server refused the request (${response.status}): ${text.slice(0, QUOTED_MAX)}`;
  throw new LabError(why, answer.line, response.status);
}

/** @param {object|string|undefined} body @returns {RequestInit} */
function post(body) {
  if (body === undefined) return {};
  const raw = typeof body === 'string' || body instanceof Blob;
  const type = raw ? 'text/plain; charset=utf-8' : 'application/json';
  return { method: 'POST', headers: { 'content-type': type }, body: raw ? body : JSON.stringify(body) };
}

/** @param {string} text @param {Reviver} [reviver] @returns {any} */
function parsed(text, reviver) {
  try {
    return JSON.parse(text, reviver);
  } catch {
    return text;
  }
}
