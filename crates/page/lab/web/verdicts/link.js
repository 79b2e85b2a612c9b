// @ts-check
/**
 * Links to histories. A link contains the very bytes that the checker has read, compressed, so it cannot give
 * another verdict.
 */

import { pack } from '../data/script.js';

/** Maximum length of a history in an address. The address of a longer one has only its name. */
const CHARS_MAX = 12_000;
/** Maximum size of a file that is compressed to see whether it fits. A larger one counts as too long. */
const BYTES_MAX = 1 << 20;
const GZIP = '31,139';
const ZSTD = '40,181';

/**
 * Returns the address of a history. @param {Blob|null} file null if it is no history @param {string} name
 */
export async function addressOf(file, name) {
  const address = `#verdicts&file=${pack(name)}`;
  if (!file || file.size > BYTES_MAX) return address;

  const isCompressed = [GZIP, ZSTD].includes((await file.slice(0, 2).bytes()).join());
  const compressed = isCompressed
    ? file
    : new Response(file.stream().pipeThrough(new CompressionStream('gzip')));
  const text = (await compressed.bytes()).toBase64({ alphabet: 'base64url', omitPadding: true });
  return text.length <= CHARS_MAX ? `${address}&z=${text}` : address;
}

/** Returns the compressed history of an address; null if it is damaged. @param {string} text */
export function fileOf(text) {
  try {
    return new Blob([Uint8Array.fromBase64(text, { alphabet: 'base64url' })]);
  } catch {
    return null;
  }
}
