// @ts-check
/** The reader's progress, as addresses of parts. It is stored in the browser only. */

const KEY = 'synod-progress';

/** Returns the finished parts, and the one that was open last. @returns {{done:string[], last:string}} */
export function progress() {
  try {
    const { done, last } = JSON.parse(localStorage.getItem(KEY) ?? '');
    if (Array.isArray(done) && last.startsWith('#')) return { done, last };
  } catch {
    // Without readable storage, the reader starts at the beginning.
  }
  return { done: [], last: '' };
}

/** @param {string} address @param {boolean} isDone */
export function saveProgress(address, isDone) {
  const { done } = progress();
  if (isDone && !done.includes(address)) done.push(address);
  try {
    localStorage.setItem(KEY, JSON.stringify({ done, last: address }));
  } catch {
    // The course works without storage.
  }
}
