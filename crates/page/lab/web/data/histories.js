// @ts-check
/** Histories: their text for the checker, their encoding in addresses, and the examples. Pure functions. */

import { pack, unpack } from './script.js';

/**
 * @typedef {{id:number, client:string, node?:string|null, session?:string|null, op:string, key?:string|null,
 * value?:any, expect?:any, more?:Record<string, any>,
 * start:number, end:number|null, outcome:'ok'|'fail'|'unknown', answered:boolean, answer?:any,
 * reply?:Record<string, any>, error?:string|null}} Operation
 * @typedef {{header:{object:string, initial?:any, about?:string|null, more?:Record<string, any>},
 * timed:boolean, whole:boolean, operations:Operation[], notes:{t:number, text:string, node?:string|null}[]}}
 * Held
 */

/** Unit of time in the examples, in nanoseconds. */
export const SECOND = 1e9;

/**
 * A reviver for `JSON.parse` that keeps a number as it is written if JavaScript would change it, such as
 * 9007199254740993. `JSON.stringify` writes it back unchanged.
 * @param {string} _ @param {unknown} value @param {{source?:string}} [context]
 */
export function exactly(_, value, { source } = {}) {
  const isChanged = typeof value === 'number' && String(value) !== source;
  return isChanged ? /** @type {any} */ (JSON).rawJSON(source) : value;
}

/** Writes a history in the checker's own format. @param {Held} held */
export function toLines(held) {
  const { object, initial, more } = held.header;
  /** @type {{t:number, rank:number, line:object}[]} */
  const events = held.notes.map((note) => ({
    t: note.t,
    rank: 0,
    line: { event: 'note', text: note.text, ...(note.node ? { node: note.node } : {}) },
  }));
  for (const o of held.operations) {
    const optional = { node: o.node, session: o.session, key: o.key, value: o.value };
    const told = Object.fromEntries(
      Object.entries(optional).filter(([, value]) => value !== null && value !== undefined),
    );
    // A compare-and-set that expects no value has an explicit null.
    const expect = o.op === 'cas' ? { expect: o.expect ?? null } : {};
    events.push({
      t: o.start,
      rank: 1,
      line: { event: 'invoke', id: o.id, client: o.client, op: o.op, ...told, ...expect, ...o.more },
    });
    if (o.end === null) continue;
    const outcome =
      o.outcome === 'ok'
        ? { ...(o.answered ? { value: o.answer ?? null } : {}), ...o.reply }
        : o.error
          ? { error: o.error }
          : {};
    events.push({ t: o.end, rank: 2, line: { event: o.outcome, id: o.id, ...outcome } });
  }
  // Of two events at the same time, the invocation comes first: then the operations are concurrent.
  events.sort((a, b) => a.t - b.t || a.rank - b.rank);
  const head = {
    'synod-history': 1,
    object,
    ...(initial === undefined || initial === null ? {} : { initial }),
    ...more,
  };
  return (
    [head, ...events.map(({ t, line }) => ({ ...line, time: Math.max(0, Math.round(t)) }))]
      .map((line) => JSON.stringify(line))
      .join('\n') + '\n'
  );
}

/** Describes the request of an operation, such as `put x = 1`. @param {Operation} o */
export function called(o) {
  const format = (/** @type {any} */ value) => (typeof value === 'string' ? value : JSON.stringify(value));
  const name = o.key ? `${o.op} ${o.key}` : o.op;
  if (o.op === 'cas') return `${name} ${format(o.expect ?? null)} ⇒ ${format(o.value)}`;
  if (o.more?.ops) return `${name} ${JSON.stringify(o.more.ops)}`;
  return o.value === null || o.value === undefined ? name : `${name} = ${format(o.value)}`;
}

/** Describes the response of an operation. @param {Operation} o */
export function heard(o) {
  if (o.outcome === 'fail') return 'failed';
  if (o.outcome === 'unknown') return '?';
  if (!o.answered) return '';
  if (o.answer === null || o.answer === undefined) return '→ no value';
  return `→ ${typeof o.answer === 'string' ? o.answer : JSON.stringify(o.answer)}`;
}

/** Encodes an example for an address, readably. It has no sessions, nodes or notes. @param {Held} held */
export function toAddress(held) {
  const rows = held.operations.map((o) => [
    o.client,
    o.start,
    o.end,
    o.op,
    o.key ?? null,
    o.value ?? null,
    o.expect ?? null,
    o.outcome,
    o.answered ? 1 : 0,
    o.answer ?? null,
    o.more ?? {},
    o.reply ?? {},
  ]);
  const { object, initial = null, more = {} } = held.header;
  // Chat programs encode `+`, which here could not be told apart from a plus sign in a value.
  return pack(JSON.stringify([object, initial, more, rows])).replaceAll('+', '%20');
}

/** Decodes a history from an address; null if it is damaged. @param {string} text @returns {Held|null} */
export function fromAddress(text) {
  try {
    const [object, initial, more, rows] = JSON.parse(unpack(text) ?? '', exactly);
    return {
      header: { object, initial, more },
      timed: true,
      whole: true,
      operations: rows.map(operation),
      notes: [],
    };
  } catch {
    return null;
  }
}

/** @param {any[]} row @param {number} id @returns {Operation} */
function operation(row, id) {
  const [client, start, end, op, key, value, expect, outcome, answered, answer, more, reply] = row;
  const response = { outcome, answered: answered === 1, answer, more, reply };
  return { id, client, start, end, op, key, value, expect, ...response };
}

/**
 * Parses a history. Each line is `client start end put|get key value`, in seconds; `-` is no value.
 * @param {string} text @returns {Held}
 */
export function example(text) {
  const operations = text
    .trim()
    .split('\n')
    .filter(Boolean)
    .map((line, id) => {
      const [client, start, end, op, key, value] = line.trim().split(/\s+/);
      const got = value === '-' ? null : value;
      return /** @type {Operation} */ ({
        id,
        client,
        op,
        key,
        start: Number(start) * SECOND,
        end: Number(end) * SECOND,
        outcome: 'ok',
        ...(op === 'put' ? { value: got, answered: false } : { answered: true, answer: got }),
      });
    });
  return { header: { object: 'kv' }, timed: true, whole: true, operations, notes: [] };
}

/** Examples, strongest consistency first, each with a suggested change. */
export const EXAMPLES = [
  {
    id: 'one-copy',
    title: 'A read after the write',
    point: 'Linearizable',
    about: 'Client 1 writes x = 1. Clients 2 and 3 read x after the write has ended, and both get 1.',
    attempt: 'Clear client 3’s answer. That is a stale read: the write had already ended.',
    held: example(`
      client-1 0 2 put x 1
      client-2 3 4.5 get x 1
      client-3 3.5 5 get x 1
    `),
  },
  {
    id: 'during',
    title: 'Reads during the write',
    point: 'Linearizable',
    about:
      'Both reads overlap the write. One returns the old value, and the later one returns the new value.',
    attempt:
      'Drag the start of the first read behind the end of the second one. Now the value goes from new to ' +
      'old.',
    held: example(`
      client-1 0 5 put x 1
      client-2 0.6 1.9 get x -
      client-3 2.6 4.2 get x 1
    `),
  },
  {
    id: 'late',
    title: 'A stale read',
    point: 'Sequential, not linearizable',
    about:
      'Client 1 has written x = 1. Client 2 then reads no value, and reads 1 only later. One order ' +
      'explains all answers, but it differs from real time.',
    attempt:
      'Drag the end of the write to the right until it overlaps the first read. Then it is linearizable.',
    held: example(`
      client-1 0 0.7 put x 1
      client-2 1 1.6 get x -
      client-2 2 2.6 get x 1
    `),
  },
  {
    id: 'disagree',
    title: 'Two readers disagree on the order',
    point: 'Causal, not sequential',
    about:
      'Alice and Carol post at the same time. Dave sees only Alice’s post at first, and Erin only ' +
      'Carol’s. No single order explains both.',
    attempt: 'Change Dave’s first answer about c to lunch?. Then one order explains all answers.',
    held: example(`
      alice 0 1 put a hello
      carol 0.2 1.2 put c lunch?
      dave 2 2.8 get a hello
      dave 3.2 4 get c -
      erin 2.1 2.9 get c lunch?
      erin 3.3 4.1 get a -
      dave 4.6 5.4 get c lunch?
      erin 4.7 5.5 get a hello
    `),
  },
  {
    id: 'reply',
    title: 'A reply after its question',
    point: 'Causal',
    about:
      'Alice posts a question. Bob reads it and replies. Everybody who sees the reply also sees the ' +
      'question. Carol’s post is unrelated, so it may appear at any time.',
    attempt: 'Clear Dave’s answer about a. He then sees a reply without its question.',
    held: example(`
      alice 0 0.8 put a lunch?
      bob 1.2 2 get a lunch?
      bob 2.3 3.1 put b yes!
      carol 0.5 1.4 put c hello
      dave 3.8 4.5 get b yes!
      dave 4.8 5.5 get a lunch?
      dave 5.8 6.5 get c -
      dave 6.8 7.5 get c hello
    `),
  },
  {
    id: 'before',
    title: 'A reply before its question',
    point: 'Eventual, not causal',
    about:
      'Dave sees Bob’s reply before Alice’s question. Later he sees both. Eventual consistency promises ' +
      'no more.',
    attempt: 'Change Dave’s first answer about a to lunch?. Then every effect comes after its cause.',
    held: example(`
      alice 0 0.8 put a lunch?
      bob 1.2 2 get a lunch?
      bob 2.3 3.1 put b yes!
      dave 3.8 4.5 get b yes!
      dave 4.8 5.5 get a -
      dave 6.4 7.1 get a lunch?
    `),
  },
  {
    id: 'back',
    title: 'A reader goes back in time',
    point: 'Eventual, not causal',
    about:
      'A client reads from one replica, then from one that lags behind, then from the first one again: ' +
      '1, no value, 1.',
    attempt: 'Change the middle answer to 1. Or give the middle read to another client.',
    held: example(`
      writer 0 0.8 put x 1
      reader 1.2 1.9 get x 1
      reader 2.3 3 get x -
      reader 3.4 4.1 get x 1
    `),
  },
  {
    id: 'converge',
    title: 'A write that arrives late',
    point: 'Eventual',
    about:
      'The value is written at one node and read at another. The reads return no value at first, and the ' +
      'value later.',
    attempt: 'Change the last answer to 2. Nobody has written 2, which violates every level.',
    held: example(`
      writer 0 0.7 put x 1
      reader 1 1.7 get x -
      reader 2 2.7 get x -
      reader 3 3.7 get x 1
    `),
  },
];
