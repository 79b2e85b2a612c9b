// @ts-check
/** Two drawings of a simulated cluster: its nodes with the links between them, and its logs. */

import { s } from '../shell/dom.js';
import {
  arrow,
  beside,
  between,
  canvas,
  crack,
  disc,
  label,
  line,
  person,
  pill,
  pillWidth,
  towards,
} from './signs.js';
import { MS } from './simulation.js';

/**
 * @typedef {import('./simulation.js').State} State
 * @typedef {import('./simulation.js').Member} Member
 * @typedef {import('./simulation.js').Message} Message
 * @typedef {import('./simulation.js').Plan['draw']} Draw
 * @typedef {import('../data/requests.js').Request} Request
 * @typedef {import('./signs.js').Point} Point
 * @typedef {(request:Request) => [asks:string, answer:string]} Words
 */

/** A wider figure does not spread its nodes any further. */
const WIDTH_MAX = 560;
const RADIUS = 32;
/** Maximum number of traces on a link, and beside a log. Older ones give way. */
const TRACES_MAX = { link: 2, log: 4 };
/** Three nodes, each as a share of the width and a height. @type {Record<string, number[]>} */
export const TRIANGLE = { n1: [0.5, 42], n2: [0.16, 152], n3: [0.84, 152] };

/** @type {Words} */
const BALANCES = ({ isRead, value }) => (isRead ? ['balance?', value ?? '$0'] : [String(value), 'done']);

/**
 * Returns the function that places nodes in a drawing.
 * @param {Record<string, number[]>} places @param {number} width
 */
export function placing(places, width) {
  const used = Math.min(width, WIDTH_MAX);
  return (/** @type {string} */ id) => ({ x: (width - used) / 2 + places[id][0] * used, y: places[id][1] });
}

/**
 * Returns a drawing of nodes and their links. A client stands above its node.
 * @param {object} layout
 * @param {Record<string, number[]>} layout.places
 * @param {Record<string, string>} [layout.clients] by node
 * @param {(node:Member) => string|undefined} [layout.inside] text in a node
 * @param {(node:Member) => string} [layout.note] text beside a node
 * @param {Words} [layout.words]
 * @param {boolean} [layout.hasTimers]
 * @param {(state:State, width:number) => Element[]} [layout.more]
 * @returns {Draw}
 */
export function network({ places, clients = {}, inside, note, words = BALANCES, hasTimers, more }) {
  return (state, size, { tripMs = 0 }) => {
    const at = placing(places, size.width);
    const isTriangle = places === TRIANGLE;
    const ids = state.nodes.map((node) => node.id);
    const links = ids.flatMap((a, i) => ids.slice(i + 1).map((b) => line(at(a), at(b), 'muted', 'faint')));

    const nodes = state.nodes.map((node) => {
      const { id, role, timer } = node;
      const isTop = isTriangle && id === 'n1';
      const waits = hasTimers && role === 'follower';
      const noteAt = isTop ? beside(at(id), RADIUS + 12, -14) : beside(at(id), 0, RADIUS + 20);
      return s(
        'g',
        {},
        disc(at(id), { id, r: RADIUS, role, inside: inside?.(node), timer: waits ? timer : undefined }),
        note && label(noteAt, note(node), isTop ? 'start' : '', role === 'crashed' ? 'violation' : role),
      );
    });

    const people = Object.entries(clients).map(([id, name]) => {
      const home = { x: at(id).x, y: 44 };
      const door = beside(at(id), 0, -RADIUS - 14);
      return s(
        'g',
        {},
        line(home, at(id), 'muted', 'faint'),
        person(beside(home, 0, -30), name),
        request(state, id, { home, door, name, words, tripMs }),
      );
    });

    const messages = inFlight(state).map((message) => {
      const [from, to] = [at(message.from), at(message.to)];
      const margin = RADIUS + 4 + pillWidth(message.text) / 3;
      return travelling(message, state.t, towards(from, to, margin), towards(to, from, margin));
    });

    const traces = Map.groupBy(arrived(state), ({ from, to }) => from + to)
      .values()
      .map((sent) => linkTrace(sent, at(sent[0].from), at(sent[0].to)));

    const gap = between(at('n1'), at('n2'), 0.5);
    const [start, end] = isTriangle
      ? [beside(at('n1'), -150, gap.y - at('n1').y), beside(at('n1'), 150, gap.y - at('n1').y)]
      : [{ x: gap.x, y: 4 }, beside(gap, 0, RADIUS + 12)];
    return canvas(
      size,
      s('g', {}, ...links, state.n1.isCutOff && crack(start, end)),
      s('g', {}, ...traces),
      s('g', {}, ...people),
      s('g', {}, ...nodes),
      s('g', {}, ...messages),
      s('g', {}, ...(more?.(state, size.width) ?? [])),
    );
  };
}

/**
 * Draws what has travelled from one node to another: an arrow beside their link, with the latest labels.
 * @param {Message[]} sent @param {Point} from @param {Point} to
 */
function linkTrace(sent, from, to) {
  const length = Math.hypot(to.x - from.x, to.y - from.y);
  const right = { x: (from.y - to.y) / length, y: (to.x - from.x) / length };
  const aside = (/** @type {Point} */ at, /** @type {number} */ by) => beside(at, right.x * by, right.y * by);
  const latest = sent.slice(-TRACES_MAX.link);
  const labels = latest.map((message, i) =>
    traceLabel(
      message,
      beside(aside(between(from, to, 0.5), 17), 0, Math.sign(right.y) * 15 * i),
      message.text,
    ),
  );
  const { tone, isLost } = latest[latest.length - 1];
  const end = isLost ? between(from, to, 0.6) : towards(to, from, RADIUS + 12);
  return s(
    'g',
    { class: 'trace' },
    arrow(aside(towards(from, to, RADIUS + 12), 6), aside(end, 6), tone),
    ...labels,
  );
}

/**
 * Lists what a node has sent, beside its log.
 * @param {Message[]} sent @param {Point} at @param {boolean} isNarrow leaves no room for the receivers' names
 */
function logTraces(sent, at, isNarrow) {
  const latest = sent.slice(-TRACES_MAX.log);
  return latest.map((message, i) => {
    const { text, from, to } = message;
    const words = isNarrow ? `${from < to ? '↓' : '↑'} ${text}` : `${text} → ${to}`;
    return traceLabel(message, beside(at, 0, 15 * (i - (latest.length - 1) / 2)), words, 'start');
  });
}

/** @param {Message} message @param {Point} at @param {string} words @param {string} [looks] */
function traceLabel({ id, tone, isLost }, at, words, looks = '') {
  const text = label(at, words, `small strong ${looks} ${isLost ? 'lost' : ''}`, isLost ? 'violation' : tone);
  return s('g', { class: 'trace', 'data-target': id }, text);
}

/** Returns the messages that leave a trace. Of equal ones, only the latest does. @param {State} state */
function arrived({ t, messages }) {
  const ended = messages.filter((message) => message.end <= t && !message.isRoutine);
  const names = ended.map(({ from, to, text, isLost }) => `${from} ${to} ${text} ${isLost}`);
  return ended.filter((_, i) => names.lastIndexOf(names[i]) === i);
}

const ROW = 68;
const LOG_RADIUS = 20;
/** Widths of the clients, the nodes, an entry at most, and the lane for messages without an entry. */
const CLIENT_WIDTH = 76;
const NODE_WIDTH = 58;
const ENTRY_WIDTH_MAX = 92;
const LANE_WIDTH = 104;
/** Width of the traces beside that lane. On a phone, they lie in it. */
const TRACES_WIDTH = 110;
/** Maximum number of entries that are drawn. A longer log shows its end. */
const COLUMNS_MAX = 4;
const STATES = { memory: 'in memory', disk: 'on disk', committed: 'committed' };
export const LOGS_HEIGHT = 244;

/**
 * Returns a drawing with a row for each node and its log. Entries travel within their column.
 * @param {{columns:number, clients?:Record<string, string>}} layout `columns` grows with the logs
 * @returns {Draw}
 */
export function logs({ columns: least, clients = {} }) {
  return (state, size, { tripMs = 0 }) => {
    const last = Math.max(least, ...state.nodes.map(({ log }) => log.at(-1)?.index ?? 0));
    const columns = Math.min(last, COLUMNS_MAX);
    const first = last - columns + 1;
    const hasLane = !size.isNarrow || columns < COLUMNS_MAX;
    const before = (Object.keys(clients).length ? CLIENT_WIDTH : 0) + NODE_WIDTH;
    const squeeze = before > NODE_WIDTH ? 22 : 0;
    const after = hasLane ? LANE_WIDTH + (size.isNarrow ? -squeeze : TRACES_WIDTH) : 0;
    const width = Math.min(ENTRY_WIDTH_MAX, (size.width - before - after) / columns);
    const left = before + (size.width - before - after - columns * width) / 2;
    const rowOf = (/** @type {string} */ id) => 42 + ROW * state.nodes.findIndex((node) => node.id === id);
    const columnOf = (/** @type {number} */ index) => left + (Math.max(0, index - first) + 0.5) * width;
    const lane = left + columns * width;

    const rows = state.nodes.map((node) => {
      const { id, role, term, isCutOff, log } = node;
      const at = { x: left - NODE_WIDTH / 2, y: rowOf(id) };
      const home = { x: left - before + CLIENT_WIDTH / 2, y: at.y + 8 };
      const note = role === 'crashed' ? role : `${role} in term ${term}${isCutOff ? ', cut off' : ''}`;
      const sent = arrived(state).filter((message) => message.from === id);
      // Without a lane, there is room only for the latest one, below the log.
      const traces = hasLane
        ? logTraces(sent, { x: lane + (size.isNarrow ? 2 : LANE_WIDTH), y: at.y }, size.isNarrow)
        : sent
            .slice(-1)
            .map((one) => traceLabel(one, { x: lane - 2, y: at.y + 30 }, `${one.text} → ${one.to}`, 'end'));
      const cells = log
        .filter(({ index }) => index >= first)
        .map((one) => cell({ x: columnOf(one.index), y: at.y }, width - 4, one));
      return s(
        'g',
        { 'data-log': id },
        disc(at, { id, r: LOG_RADIUS, role }),
        label(beside(at, -LOG_RADIUS, 30), note, 'small start', isCutOff ? 'violation' : role),
        s('g', {}, ...cells),
        s('g', {}, ...traces),
        isCutOff && crack(beside(at, -LOG_RADIUS, 42), { x: left + columns * width, y: at.y + 42 }),
        !!clients[id] && person(beside(home, 0, -28), clients[id]),
        !!clients[id] && request(state, id, { home, door: at, name: clients[id], words: BALANCES, tripMs }),
      );
    });

    const messages = inFlight(state).map((message) => {
      const x = message.index
        ? columnOf(message.index)
        : lane + (hasLane ? Math.min(after, LANE_WIDTH) / 2 - 4 : -width / 2);
      const [from, to] = [message.from, message.to].map((id) => ({ x, y: rowOf(id) }));
      return s(
        'g',
        {},
        !message.isLost && arrow(towards(from, to, 19), towards(to, from, 19), message.tone),
        travelling(message, state.t, from, to),
      );
    });

    const indices = Array.from({ length: columns }, (_, i) =>
      label(
        { x: columnOf(first + i), y: 10 },
        `${size.isNarrow ? '' : 'entry '}${first + i}`,
        'small',
        'muted',
      ),
    );
    return canvas(
      size,
      s('g', {}, ...indices),
      s('g', {}, ...rows),
      s('g', {}, ...messages),
      legend({ x: size.width / 2 - 150, y: size.height - 9 }),
    );
  };
}

/** @param {Point} at @param {number} width @param {import('./simulation.js').Entry} entry */
function cell(at, width, { value, term, state }) {
  return s(
    'g',
    { class: `entry ${state}` },
    s('rect', { x: at.x - width / 2, y: at.y - 19, width, height: 38, rx: 6 }),
    s('text', { x: at.x, y: at.y - 7, class: value === 'no-op' ? 'small' : 'strong', text: value }),
    s('text', { x: at.x, y: at.y + 9, class: 'small', text: `term ${term}` }),
  );
}

/** @param {Point} at */
function legend(at) {
  const items = Object.entries(STATES).map(([state, text], i) => {
    const { x, y } = beside(at, 106 * i, 0);
    return s(
      'g',
      {},
      s('g', { class: `entry ${state}` }, s('rect', { x, y: y - 6, width: 14, height: 12, rx: 3 })),
      label({ x: x + 19, y }, text, 'small start', 'muted'),
    );
  });
  return s('g', {}, ...items);
}

/** Of equal messages on one link, only the oldest is drawn. @param {State} state */
function inFlight({ t, messages }) {
  const flying = messages.filter((message) => t < message.end);
  const names = flying.map(({ from, to, text }) => `${from} ${to} ${text}`);
  return flying.filter((_, i) => names.indexOf(names[i]) === i);
}

/**
 * A lost message stops short of its receiver.
 * @param {Message} message
 * @param {number} t
 * @param {Point} from
 * @param {Point} to
 */
function travelling({ id, text, tone, isLost, end, t: sentAt }, t, from, to) {
  const share = (t - sentAt) / (end - sentAt);
  if (isLost && share > 0.75) return pill(between(from, to, 0.6), '✗ lost', 'violation', 'dashed');
  const place = between(from, to, isLost ? 0.8 * share : share);
  return s('g', { 'data-target': id }, pill(place, text, tone, 'solid'));
}

/**
 * Draws the latest request to a node: on its way, waiting, or with its response.
 * @param {State} state @param {string} id
 * @param {{home:Point, door:Point, name:string, words:Words, tripMs:number}} client
 */
function request({ t, asked }, id, { home, door, name, words, tripMs }) {
  const latest = asked.findLast((one) => one.node === id);
  if (!latest) return null;

  const trip = tripMs * MS;
  const [asks, answer] = words(latest);
  if (t < latest.t) return pill(between(door, home, (latest.t - t) / trip), asks, name, 'solid');
  if (t < latest.end) return pill(home, 'waiting', name, 'dashed');
  return pill(between(door, home, (t - latest.end) / trip), `“${latest.isRefused ? 'sorry' : answer}”`, name);
}
