// @ts-check
/**
 * The ring of nodes with everything that explains it: named messages, clients, counts towards a majority, and
 * partitions.
 */

import { EARLY, SINGLE } from '../data/words.js';
import { s, update } from '../shell/dom.js';
import { Ring, roleText } from './ring.js';

/**
 * @typedef {import('../data/view.js').View} View @typedef {import('../data/view.js').NodeView} NodeView
 * @typedef {import('../data/view.js').MessageView} MessageView @typedef {{x:number, y:number}} Point
 * @typedef {import('./ring.js').Layout} Layout
 * @typedef {{nodes:string[], what:string}} Count
 * @typedef {{node:string, t:number, asks:string, end:number, answer:string}} Request
 * @typedef {import('./ring.js').Gestures & {messageMenu?:(m:MessageView, at:DOMRect) => void,
 *   delay?:(m:MessageView, ns:number) => void}} Gestures
 * @typedef {object} Notes
 * @property {(m:MessageView) => string[]|undefined} [label] name and content; nothing hides the message
 * @property {(n:NodeView) => Count|null} [count]
 * @property {Request[]} [requests]
 */

/** The drawing is enlarged as long as it has this many units. */
const ROOM = { width: 600, height: 340 };
/** Smaller drawings would have unreadable labels. */
const SCALE_MIN = 0.88;
const CLIENT = { width: 108, height: 62 };
/** Distance between a link and the messages on it. */
const LANE = 9;
/** Approximate width of a letter in a message's label. */
const LETTER = 6.9;
/** A shorter drag of a message is a click, as a share of its link. */
const DRAG_MIN = 0.04;

export class Cluster {
  /**
   * @param {HTMLElement} box @param {Gestures} callbacks
   * @param {(n:NodeView) => string} [inside] text in a node, instead of its term
   */
  constructor(box, callbacks, inside) {
    this.box = box;
    this.callbacks = callbacks;
    this.ring = new Ring(callbacks, inside);
    /** The message that the user holds, where it is now. @type {MessageView|null} */ this.dragged = null;
    // A caption or the table of events says the same to a screen reader.
    this.layer = s('g', { class: 'run-notes', 'aria-hidden': 'true' });
    this.ring.svg.append(this.layer);
    box.append(this.ring.svg);
    this.redraw = () => {};
    new ResizeObserver(() => this.redraw()).observe(box);
  }

  /** @param {View} v @param {string} protocol @param {Notes} [notes] */
  draw(v, protocol, notes = {}) {
    this.redraw = () => this.draw(v, protocol, notes);
    if (!this.box.clientWidth) return;
    const { label = nameOf, count = protocol === SINGLE ? () => null : votesOf, requests = [] } = notes,
      layout = layoutOf(this.box, v.nodes.length),
      at = (/** @type {string} */ id) => layout.points[v.nodes.findIndex((n) => n.id === id)],
      shown = {
        ...v,
        messages: v.messages.map((m) => (this.dragged && m.m === this.dragged.m ? this.dragged : m)),
      };
    this.ring.draw(v, protocol, layout);
    update(
      this.layer,
      s('g', {}, partition(v, layout)),
      s('g', {}, ...clients(requests, v.t, at, layout)),
      s('g', {}, ...v.nodes.map((n) => role(n, protocol, count(n), v, at(n.id), layout))),
      s('g', {}, ...messages(shown, label, at, layout.r, (m) => this.#listeners(m, at))),
    );
  }

  /** @param {MessageView} m @param {(id:string) => Point} at */
  #listeners(m, at) {
    const { messageMenu, tip } = this.callbacks;
    if (!messageMenu) return {};
    return {
      'data-message': m.m,
      onpointerenter: (/** @type {PointerEvent} */ e) => tip(messageText(m), pointer(e)),
      onpointerleave: () => tip(null),
      onpointerdown: (/** @type {PointerEvent} */ e) => this.#drag(e, m, at(m.from), at(m.to)),
      oncontextmenu: (/** @type {PointerEvent} */ e) => {
        e.preventDefault();
        messageMenu(m, pointer(e));
      },
    };
  }

  /**
   * Dragging a message back delays it. A click opens its menu.
   * @param {PointerEvent} start @param {MessageView} m @param {Point} from @param {Point} to
   */
  #drag(start, m, from, to) {
    if (start.button !== 0 || m.dying) return;
    const { callbacks } = this,
      scale = this.ring.svg.getScreenCTM().a,
      [dx, dy] = [(from.x - to.x) * scale, (from.y - to.y) * scale],
      listening = new AbortController();
    let delay = 0;
    const move = (/** @type {PointerEvent} */ e) => {
      const back = ((e.x - start.x) * dx + (e.y - start.y) * dy) / (dx * dx + dy * dy);
      delay = back < DRAG_MIN ? 0 : Math.max(1e6, back * ((m.end ?? m.sent + 1e7) - m.sent));
      this.dragged = delay ? { ...m, progress: Math.max(0, m.progress - back) } : null;
      callbacks.tip(delay ? `delay by ${Math.round(delay / 1e6)} ms` : null, pointer(e));
      this.redraw();
    };
    const end = (/** @type {PointerEvent} */ e) => {
      listening.abort();
      this.dragged = null;
      callbacks.tip(null);
      this.redraw();
      if (e.type === 'pointercancel') return;
      if (delay) callbacks.delay?.(m, delay);
      else callbacks.messageMenu?.(m, pointer(e));
    };
    const options = { signal: listening.signal };
    addEventListener('pointermove', move, options);
    addEventListener('pointerup', end, options);
    addEventListener('pointercancel', end, options);
  }
}

/** @param {PointerEvent} e */
function pointer({ x, y }) {
  return new DOMRect(x, y - 10, 1, 20);
}

/** @param {MessageView} m */
function nameOf({ name, kind }) {
  return [
    name === 'AppendEntries' && kind === 'beat' ? 'heartbeat' : name.replace('AppendEntriesReply', 'Reply'),
  ];
}

/** @param {NodeView} n @returns {Count|null} */
function votesOf(n) {
  const nodes = n.role === 'candidate' ? n.granted : n.role === 'leader' ? n.votes : [];
  return n.up && nodes.length ? { nodes, what: n.pre ? 'willing' : 'votes' } : null;
}

/** @param {MessageView} message */
function messageText({ name, from, to, detail, why, early }) {
  const lines = [`${name}, ${from} to ${to}`, detail, why && `lost: ${why}`, early && EARLY];
  return lines.filter(Boolean).join('\n');
}

/** Spreads the nodes over the box. The upper corners stay free for clients. @returns {Layout} */
function layoutOf(/** @type {HTMLElement} */ box, /** @type {number} */ count) {
  const scale = Math.max(SCALE_MIN, Math.min(box.clientWidth / ROOM.width, box.clientHeight / ROOM.height)),
    width = box.clientWidth / scale,
    height = box.clientHeight / scale,
    r = Math.round(Math.max(25, Math.min(50, height / (count > 3 ? 14 : 2.8 * count), width / 10)));
  const reach = Math.min(width / 2 - Math.max(r + 20, 66), height * (count < 3 ? 0.6 : 0.75)),
    top = r + 52,
    lowest = -Math.cos((Math.floor(count / 2) * 2 * Math.PI) / count),
    angles = Array.from({ length: count }, (_, i) => (i * 2 * Math.PI) / count),
    widest = Math.max(...angles.map(Math.sin));
  const points = angles.map((angle, i) => {
    if (count < 3) return { x: width / 2 + (2 * i + 1 - count) * reach, y: height * 0.62 };
    const y = top + ((height - 2 * top) * (1 - Math.cos(angle))) / (1 + lowest);
    return { x: width / 2 + (reach * Math.sin(angle)) / widest, y };
  });
  box.style.setProperty('--radius', `${r}px`);
  return { width, height, r, points };
}

/**
 * Draws the role of a node, and its count: one box for each voter, and a line after those of a majority.
 * @param {NodeView} n @param {string} protocol @param {Count|null|undefined} count @param {View} v
 * @param {Point} at @param {Layout} layout
 */
function role(n, protocol, count, v, at, { r, width, height }) {
  const side = at.y < height / 2 ? -1 : 1,
    g = s('g', { class: `run-role ${n.up ? n.role : 'crashed'}`, transform: moved(at, 0, side * (r + 22)) }),
    word = roleText(n, protocol);
  g.append(s('text', { text: word === 'pre-vote' ? 'timed out' : word }));
  if (!count) return g;
  const step = 21,
    text = `${count.nodes.length}/${v.voters} ${count.what}`,
    length = v.voters * step + text.length * LETTER + 7,
    left = Math.min(width - at.x - length, Math.max(2 - at.x, -length / 2)),
    state = count.nodes.length >= v.quorum ? 'majority' : '';
  const boxes = Array.from({ length: v.voters }, (_, i) =>
    s(
      'g',
      { class: count.nodes[i] ? 'has' : '', transform: `translate(${i * step + (i < v.quorum ? 0 : 4)})` },
      s('rect', { y: -8, width: step - 2, height: 16, rx: 3 }),
      s('text', { x: step / 2 - 1, text: count.nodes[i] ?? '' }),
    ),
  );
  const line = s('path', { d: `M${v.quorum * step + 1} -10v20` }),
    sum = s('text', { x: v.voters * step + 7, text });
  g.append(
    s(
      'g',
      { class: `run-count ${state}`, transform: `translate(${left} ${side * 19})` },
      ...boxes,
      line,
      sum,
    ),
  );
  return g;
}

/**
 * Draws each message as an arrow with a label. Of labels that would overlap, a late or new one is drawn.
 * @param {View} v @param {NonNullable<Notes['label']>} labelOf @param {(id:string) => Point} at
 * @param {number} r @param {(m:MessageView) => object} listeners
 */
function messages(v, labelOf, at, r, listeners) {
  /** @type {(Point & {width:number, height:number})[]} */ const taken = [];
  const arrows = [],
    labels = [];
  const isLate = (/** @type {MessageView} */ m) => m.end !== null && m.end < v.t,
    rank = (/** @type {MessageView} */ m) => (m.dying ? 2 : isLate(m) ? 0 : 1);
  for (const m of v.messages.toSorted((a, b) => rank(a) - rank(b) || b.sent - a.sent)) {
    const lines = labelOf(m);
    if (!lines || !at(m.from) || !at(m.to) || m.from === m.to) continue;
    const [from, to] = lane(at(m.from), at(m.to), r + 15, r + 15, LANE),
      kind = { class: `run-message ${m.kind}${m.dying ? ' lost' : ''}`, ...listeners(m) },
      shown = m.dying ? [lines[0], '✗ lost'] : isLate(m) ? [lines[0], 'delayed'] : lines,
      width = Math.max(...shown.map((line) => line.length)) * LETTER + 14,
      height = shown.length * 14 + 7;
    // The label covers neither the nodes nor the tip of its arrow.
    const clear = Math.min((width / 2 + 12) / Math.abs(to.x - from.x), 34 / Math.abs(to.y - from.y), 0.45),
      place = between(from, to, clear + (1 - 2 * clear) * (m.dying ? 0.1 : m.progress));
    arrows.push(s('g', { ...kind, key: `arrow ${m.m}` }, arrow(from, m.dying ? between(from, to, 0.5) : to)));
    const covers = (/** @type {typeof taken[0]} */ other) =>
      Math.abs(other.x - place.x) < (other.width + width) / 2 &&
      Math.abs(other.y - place.y) < (other.height + height) / 2;
    if (taken.some(covers)) continue;
    taken.push({ ...place, width, height });
    labels.push(
      s(
        'g',
        { ...kind, key: m.m, transform: moved(place) },
        s('rect', { x: -width / 2, y: -height / 2, width, height, rx: 7 }),
        ...shown.map((text, i) => s('text', { y: (i - (shown.length - 1) / 2) * 14, text })),
      ),
    );
  }
  return [...arrows, ...labels];
}

/**
 * Draws the latest request in each upper corner. Its arrow turns round when the answer comes.
 * @param {Request[]} requests @param {number} t @param {(id:string) => Point} at
 * @param {Layout} layout
 */
function clients(requests, t, at, { width, r, points }) {
  return [false, true].map((isRight) => {
    const request = requests.findLast((one) => one.t <= t && at(one.node).x > width / 2 + 1 === isRight);
    if (!request) return null;
    const edge = Math.max(
        CLIENT.width / 2 + 1,
        Math.min(...points.map((p) => p.x)) - (points.length > 2 ? 30 : 0),
      ),
      place = { x: isRight ? width - edge : edge, y: CLIENT.height / 2 + 2 },
      node = at(request.node),
      isAnswered = request.end <= t,
      isBeside = Math.abs(node.x - place.x) > node.y - place.y,
      [from, to] = lane(place, node, (isBeside ? CLIENT.width + 10 : CLIENT.height) / 2 + 5, r + 15, 0);
    return s(
      'g',
      { class: `run-client${isAnswered ? ' answered' : ''}` },
      isAnswered ? arrow(to, from) : arrow(from, to),
      s(
        'g',
        { transform: moved(place) },
        s('rect', { x: -CLIENT.width / 2, y: -CLIENT.height / 2, ...CLIENT, rx: 8 }),
        s('text', { y: -19, class: 'who', text: 'Ann' }),
        s('text', { y: -2, text: request.asks }),
        s('text', { y: 17, class: 'result', text: isAnswered ? `“${request.answer}”` : 'no answer' }),
      ),
    );
  });
}

/** Draws a crack between two groups of nodes that have no link. @param {View} v @param {Layout} layout */
function partition({ nodes, cuts }, { points }) {
  const isFar = nodes.map((n) => cuts.has(`${nodes[0].id}>${n.id}`)),
    isSplit = nodes.every((a, i) =>
      nodes.every((b, k) => isFar[i] === isFar[k] || cuts.has(`${a.id}>${b.id}`)),
    );
  const ends = points.flatMap((point, i) => {
    const next = (i + 1) % points.length;
    return isFar[i] === isFar[next] ? [] : [between(point, points[next], 0.5)];
  });
  if (!isSplit || ends.length !== 2) return null;
  const teeth = Array.from({ length: 25 }, (_, i) => {
    const [from, to] = lane(ends[0], ends[1], -50, -50, i % 2 ? 4 : -4),
      { x, y } = between(from, to, i / 24);
    return `${x} ${y}`;
  });
  const name = s('text', { transform: moved(between(ends[0], ends[1], 0.5), 0, 16), text: 'partition' });
  return s('g', { class: 'run-partition' }, s('path', { d: `M${teeth.join('L')}` }), name);
}

/**
 * Returns the line from `a` to `b`, shortened at both ends and moved to its right.
 * @param {Point} a @param {Point} b @param {number} start @param {number} end @param {number} right
 */
function lane(a, b, start, end, right) {
  const length = Math.hypot(b.x - a.x, b.y - a.y) || 1,
    [ux, uy] = [(b.x - a.x) / length, (b.y - a.y) / length];
  return [start, length - end].map((far) => ({
    x: a.x + ux * far - uy * right,
    y: a.y + uy * far + ux * right,
  }));
}

/** @param {Point} from @param {Point} to */
function arrow(from, to) {
  const [left, right] = [-5, 5].map((side) => lane(from, to, 0, 9, side)[1]),
    tip = `M${left.x} ${left.y}L${to.x} ${to.y}L${right.x} ${right.y}`;
  return s('path', { d: `M${from.x} ${from.y}L${to.x} ${to.y}${tip}` });
}

/** @param {Point} a @param {Point} b @param {number} share */
function between(a, b, share) {
  return { x: a.x + (b.x - a.x) * share, y: a.y + (b.y - a.y) * share };
}

/** @param {Point} point */
function moved({ x, y }, right = 0, down = 0) {
  return `translate(${(x + right).toFixed(1)} ${(y + down).toFixed(1)})`;
}
