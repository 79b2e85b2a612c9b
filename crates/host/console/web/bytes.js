/** Keys and values. They are *byte strings*: one character for each byte, so they sort as in the store. */

/** Characters that are invisible, or that change the order of other text. */
const INVISIBLE = /[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu;

/** @param {Uint8Array} array */
export const fromArray = (array) => Array.from(array, (byte) => String.fromCharCode(byte)).join('');

/** @param {string} bytes */
export function toArray(bytes) {
  const array = new Uint8Array(bytes.length);
  for (let i = 0; i < bytes.length; i++) array[i] = bytes.charCodeAt(i);
  return array;
}

/** @param {string} text */
export const utf8 = (text) => fromArray(new TextEncoder().encode(text));

/** Returns the text, or null if the bytes are not UTF-8. @param {string} bytes */
export function decoded(bytes) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(toArray(bytes));
  } catch {
    return null;
  }
}

/** Converts a key or value of the HTTP API. @param {string|{base64:string}} value */
export const fromJson = (value) => (typeof value === 'string' ? utf8(value) : atob(value.base64));

/** @param {string|null} bytes */
export const toJson = (bytes) => (bytes === null ? null : { base64: btoa(bytes) });

/** @param {string} bytes @param {string} [before] text before each byte */
export function hex(bytes, before = '') {
  return bytes.replace(/[^]/g, (byte) => before + byte.charCodeAt(0).toString(16).padStart(2, '0'));
}

/** Encodes bytes for a path or a query. @param {string} bytes */
export const percent = (bytes) => bytes.replace(/\W/g, (byte) => hex(byte, '%'));

/** Returns one line of text, with escapes for all that would not be visible. @param {string} bytes */
export function label(bytes) {
  const escaped = bytes.replaceAll('\\', '\\\\');
  return (
    decoded(escaped)?.replace(INVISIBLE, (found) => hex(utf8(found), '\\x')) ??
    escaped.replace(/[^ -~]/g, (byte) => hex(byte, '\\x'))
  );
}

/** Returns the end of the range of all keys with a prefix, as in etcd. @param {string} prefix */
export function prefixEnd(prefix) {
  let last = prefix.length - 1;
  while (prefix[last] === '\xff') last--;
  return last < 0 ? '\0' : prefix.slice(0, last) + String.fromCharCode(prefix.charCodeAt(last) + 1);
}

/** Quotes bytes for a shell. @param {string} bytes */
export function shellWord(bytes) {
  if (/^[\w./:,@-][\w./:,@=-]*$/.test(bytes)) return bytes;
  const text = decoded(bytes);
  if (text !== null && !text.match(INVISIBLE)) return `'${text.replaceAll("'", "'\\''")}'`;
  return `$'${bytes.replace(/[^\w ./:,-]/g, (byte) => hex(byte, '\\x'))}'`;
}
