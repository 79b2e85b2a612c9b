// @ts-check
/** The requests of clients in a run. */

/**
 * `value` is the value that was written or read. A request without a response ends at infinity.
 * @typedef {{node:string, t:number, end:number, isRead:boolean, isRefused:boolean, value:string|null}}
 *   Request
 */

/** @param {import('./trace.js').Trace} trace @returns {Request[]} */
export function requestsOf(trace) {
  const operations = trace.events().filter((e) => e.k === 'op');
  return operations
    .filter((e) => e.phase === 'invoke')
    .map(({ o, t, f, node, value }) => {
      const response = operations.find((e) => e.o === o && (e.phase === 'ok' || e.phase === 'fail'));
      const isRead = f === 'get' || value === 'read';
      // Eventual replicas answer with a sentence that ends in the value.
      const read = /no value/.test(response?.value) ? null : (response?.value?.split(' ').at(-1) ?? null);
      return {
        node,
        t,
        end: response?.t ?? Infinity,
        isRead,
        isRefused: response?.phase === 'fail',
        value: isRead ? read : value,
      };
    });
}
