// @ts-check
/**
 * The nodes of a cluster and the links between them: the bottom layer of `cluster.js`.
 *
 * Each role has its own shape: a leader has a double ring, a candidate a dashed one, a crashed node a hatch
 * and a cross, a paused one two bars. Colours only repeat this.
 */

import { s, put } from '../shell/dom.js';
import { SINGLE, epochNumber, epochWord, isBanking, roleWord } from '../data/words.js';

/** Approximate width of a letter in a node. */
const LETTER = 7;
const LONG_PRESS_MS = 500;
/** Number of rings on the page. Each has a hatch of its own, because that of a hidden ring is not drawn. */
let rings = 0;

/**
 * @typedef {{width:number, height:number, r:number, points:{x:number, y:number}[]}} Layout
 * @typedef {object} Gestures
 * @property {(id:string) => void} node
 * @property {(id:string) => string} nodeVerb names the effect of a click
 * @property {(id:string, at:DOMRect) => void} [nodeMenu] without it, the gesture counts as a click
 * @property {(id:string) => void} [select]
 * @property {(a:string, b:string) => void} [link]
 * @property {(a:string, b:string) => string} [linkVerb]
 * @property {(a:string, b:string, at:DOMRect) => void} [linkMenu]
 * @property {(text:string|null, at?:DOMRect) => void} tip
 */

export class Ring {
  /**
   * @param {Gestures} callbacks
   * @param {(n:import('../data/view.js').NodeView) => string} [inside] text in a node, instead of its term
   */
  constructor(callbacks, inside) {
    this.inside = inside;
    this.callbacks = { ...callbacks, nodeMenu: callbacks.nodeMenu ?? callbacks.node };
    this.hasMenus = !!callbacks.nodeMenu;
    this.svg = s('svg', { class: 'ring', role: 'group', 'aria-label': 'Cluster' });
    this.hatching = `hatching-${++rings}`;
    this.svg.append(defs(this.hatching));
    this.linkLayer = s('g', { class: 'links' });
    this.nodeLayer = s('g', { class: 'nodes' });
    this.svg.append(this.linkLayer, this.nodeLayer);
    /** @type {Map<string, any>} */ this.nodes = new Map();
    /** @type {Map<string, any>} */ this.links = new Map();
    /** @type {string[]} */ this.ids = [];
    this.selected = '';
  }

  /** Creates the nodes and links. @param {string[]} ids */
  #build(ids) {
    this.ids = ids;
    for (const layer of [this.linkLayer, this.nodeLayer]) layer.replaceChildren();
    this.nodes.clear();
    this.links.clear();
    for (const [i, a] of ids.entries()) for (const b of ids.slice(i + 1)) this.#link(a, b);
    for (const id of ids) this.#node(id);
  }

  /** @param {string} a @param {string} b */
  #link(a, b) {
    const parts = {
      g: s('g', { class: 'link' }),
      hit: s('line', { class: 'hit' }),
      there: s('line', { class: 'wire' }),
      back: s('line', { class: 'wire' }),
      scissors: s('path', { class: 'gap' }),
    };
    parts.g.append(parts.there, parts.back, parts.scissors, parts.hit);
    const rect = () => parts.g.getBoundingClientRect();
    this.#press(
      parts.hit,
      () => this.callbacks.link?.(a, b),
      () => this.callbacks.linkMenu?.(a, b, rect()),
    );
    parts.hit.addEventListener('pointerenter', () =>
      this.callbacks.tip(this.callbacks.linkVerb?.(a, b) ?? null, rect()),
    );
    parts.hit.addEventListener('pointerleave', () => this.callbacks.tip(null));
    this.linkLayer.append(parts.g);
    this.links.set(`${a}>${b}`, parts);
  }

  /** @param {string} id */
  #node(id) {
    const g = s('g', {
      class: 'node',
      role: 'button',
      tabindex: this.nodes.size ? -1 : 0,
      'data-node': id,
      'aria-haspopup': this.hasMenus && 'menu',
    });
    const parts = {
      g,
      x: 0,
      y: 0,
      halo: s('circle', { class: 'halo' }),
      track: s('circle', { class: 'timer-track' }),
      timer: s('path', { class: 'timer' }),
      disc: s('circle', { class: 'disc' }),
      hatch: s('circle', { class: 'hatch' }),
      inner: s('circle', { class: 'inner' }),
      cross: s('path', { class: 'cross' }),
      bars: s('path', { class: 'bars' }),
      name: s('text', { class: 'name' }),
      epoch: s('text', { class: 'epoch' }),
      disk: s(
        'g',
        { class: 'disk' },
        s('path', {
          d:
            'M-7-3.500v7c0 1.800 3.100 3 7 3s7-1.200 7-3v-7M-7-3.500c0 1.800 3.100 3 7 3s7-1.200 ' +
            '7-3-3.100-3-7-3-7 1.200-7 3Z',
        }),
      ),
    };
    parts.hatch.style.fill = `url(#${this.hatching})`;
    g.append(
      parts.halo,
      parts.track,
      parts.timer,
      parts.disc,
      parts.hatch,
      parts.inner,
      parts.cross,
      parts.bars,
      parts.name,
      parts.epoch,
      parts.disk,
    );
    const rect = () => parts.disc.getBoundingClientRect();
    this.#press(
      g,
      () => this.callbacks.node(id),
      () => this.callbacks.nodeMenu(id, rect()),
    );
    g.addEventListener('pointerenter', () => {
      this.callbacks.select?.(id);
      this.callbacks.tip(this.callbacks.nodeVerb(id), rect());
    });
    g.addEventListener('pointerleave', () => this.callbacks.tip(null));
    g.addEventListener('focus', () => this.callbacks.select?.(id));
    g.addEventListener('keydown', (/** @type {KeyboardEvent} */ e) => this.#key(e, id, rect));
    this.nodeLayer.append(g);
    this.nodes.set(id, parts);
  }

  /** @param {KeyboardEvent} e @param {string} id @param {() => DOMRect} rect */
  #key(e, id, rect) {
    const step = { ArrowRight: 1, ArrowDown: 1, ArrowLeft: -1, ArrowUp: -1 }[e.key];
    if (step) {
      const next = this.ids[(this.ids.indexOf(id) + step + this.ids.length) % this.ids.length];
      for (const [other, parts] of this.nodes) put(parts.g, { tabindex: other === next ? 0 : -1 });
      this.nodes.get(next).g.focus();
    } else if (e.key === 'Enter') this.callbacks.node(id);
    else if (e.key === ' ' || e.key === 'ContextMenu' || e.key === 'm' || (e.key === 'F10' && e.shiftKey))
      this.callbacks.nodeMenu(id, rect());
    else return;
    e.preventDefault();
    e.stopPropagation();
  }

  /**
   * Listens for clicks, and for right-clicks and long presses, which open the menu. @param {any} el
   * @param {() => void} click @param {() => void} menu
   */
  #press(el, click, menu) {
    let timer = 0,
      long = false;
    el.addEventListener('pointerdown', (/** @type {PointerEvent} */ e) => {
      long = false;
      if (e.pointerType === 'mouse') return;
      timer = window.setTimeout(() => {
        long = true;
        menu();
      }, LONG_PRESS_MS);
    });
    for (const over of ['pointerup', 'pointercancel', 'pointerleave'])
      el.addEventListener(over, () => clearTimeout(timer));
    el.addEventListener('click', () => {
      if (!long) click();
    });
    el.addEventListener('contextmenu', (/** @type {Event} */ e) => {
      e.preventDefault();
      if (!long) menu();
      long = true;
    });
  }

  /** @param {Layout} layout */
  #place({ width, height, r, points }) {
    put(this.svg, { viewBox: `0 0 ${width} ${height}` });
    this.r = r;
    for (const [i, id] of this.ids.entries()) this.#placeNode(Object.assign(this.nodes.get(id), points[i]));
    for (const [key, link] of this.links) this.#placeLink(key, link);
  }

  /** @param {any} node */
  #placeNode(node) {
    const r = this.r ?? 40,
      arc = r + 10;
    put(node.g, { transform: `translate(${node.x.toFixed(1)} ${node.y.toFixed(1)})` });
    put(node.halo, { r: r + 18 });
    put(node.track, { r: arc });
    for (const disc of [node.disc, node.hatch]) put(disc, { r });
    put(node.inner, { r: r - 5 });
    const x = r * 0.48;
    put(node.cross, { d: `M${-x} ${-x}L${x} ${x}M${x} ${-x}L${-x} ${x}` });
    put(node.bars, { d: `M-6 ${r * 0.34}v12M6 ${r * 0.34}v12` });
    put(node.name, { y: -2 });
    put(node.epoch, { y: r * 0.42 });
    put(node.disk, { transform: `translate(${r * 0.78} ${r * 0.78})` });
  }

  /** @param {string} key @param {any} link */
  #placeLink(key, link) {
    const [a, b] = key.split('>').map((id) => this.nodes.get(id));
    link.a = a;
    link.b = b;
    put(link.hit, { x1: a.x, y1: a.y, x2: b.x, y2: b.y });
  }

  /** @param {import('../data/view.js').View} v @param {string} protocol @param {Layout} layout */
  draw(v, protocol, layout) {
    this.protocol = protocol;
    const ids = v.nodes.map((n) => n.id);
    if (ids.join() !== this.ids.join()) this.#build(ids);
    this.#place(layout);
    for (const [key, link] of this.links) this.#drawLink(key, link, v);
    for (const n of v.nodes) this.#drawNode(n, v, epochWord(protocol));
  }

  /** @param {string} key @param {any} link @param {import('../data/view.js').View} v */
  #drawLink(key, link, v) {
    const [ia, ib] = key.split('>'),
      { a, b } = link;
    const ab = v.cuts.has(key),
      ba = v.cuts.has(`${ib}>${ia}`);
    const gap = ab || ba ? 0.07 : 0;
    const mx = (a.x + b.x) / 2,
      my = (a.y + b.y) / 2,
      dx = b.x - a.x,
      dy = b.y - a.y;
    put(link.there, { x1: a.x, y1: a.y, x2: mx - dx * gap, y2: my - dy * gap });
    put(link.back, { x1: b.x, y1: b.y, x2: mx + dx * gap, y2: my + dy * gap });
    const length = Math.hypot(dx, dy) || 1,
      nx = -dy / length,
      ny = dx / length,
      k = 8;
    const ends = [-gap, gap].map((f) => [mx + dx * f, my + dy * f]);
    // A bar closes each end of a cut link. If only one direction is cut, an arrow shows the other one.
    const bar = (/** @type {number[]} */ [x, y]) =>
      `M${x - nx * k} ${y - ny * k}L${x + nx * k} ${y + ny * k}`;
    let d = '';
    if (ab) d += bar(ends[0]);
    if (ba) d += bar(ends[1]);
    if (gap && ab !== ba) {
      const [from, to] = ab ? [ends[1], ends[0]] : [ends[0], ends[1]],
        ux = (to[0] - from[0]) / 3,
        uy = (to[1] - from[1]) / 3;
      d +=
        `M${from[0]} ${from[1]}L${to[0]} ${to[1]}M${to[0] - ux - nx * 4} ${to[1] - uy - ny * 4}L${to[0]} ` +
        `${to[1]}L${to[0] - ux + nx * 4} ${to[1] - uy + ny * 4}`;
    }
    put(link.scissors, { d });
    const dead = [ia, ib].some((id) => !v.byId.get(id)?.up);
    put(link.g, { class: `link${gap ? ' cut' : ''}${dead ? ' dead' : ''}` });
  }

  /**
   * @param {import('../data/view.js').NodeView} n @param {import('../data/view.js').View} v
   * @param {string} word
   */
  #drawNode(n, v, word) {
    const parts = this.nodes.get(n.id),
      r = this.r ?? 40;
    const role = !n.up ? 'crashed' : n.paused ? `paused ${n.role}` : n.role,
      own = roleWord(n.role, this.protocol ?? ''),
      state = !n.up ? 'crashed' : n.paused ? `paused ${own}` : own,
      part = n.part !== 'voter' && `part-${n.part}`,
      classes = ['node', role, part, this.selected === n.id && 'selected', n.syncing && 'syncing'];
    put(parts.g, {
      class: classes.filter(Boolean).join(' '),
      // The visible text is the name, so that voice control can use it.
      'aria-description':
        `${n.id}: ${state}, ${word} ${epochNumber(n.epoch)}, ${n.last} entries, ${n.committed} committed. ` +
        `Enter: ${this.callbacks.nodeVerb(n.id)}.${this.hasMenus ? ' M: menu.' : ''}`,
    });
    put(parts.name, { text: n.id });
    const epoch = `${word} ${epochNumber(n.epoch)}`;
    const fits = epoch.length * LETTER < 2 * r;
    const balance = isBanking(this.protocol ?? '') ? (Object.fromEntries(n.fields).balance ?? '') : null;
    put(parts.epoch, { text: this.inside?.(n) ?? balance ?? (fits ? epoch : epochNumber(n.epoch)) });
    this.#drawTimer(parts, n, v.t, r + 10);
  }

  /** @param {any} parts @param {import('../data/view.js').NodeView} n @param {number} t @param {number} r */
  #drawTimer(parts, n, t, r) {
    const from = n.deadlineFrom ?? (n.deadline ?? 0) - 1e9;
    const left =
      n.up && n.deadline !== null && n.deadline > from
        ? Math.max(0, Math.min(1, (n.deadline - t) / (n.deadline - from)))
        : 0;
    put(parts.track, { class: `timer-track${n.up && n.deadline !== null ? '' : ' none'}` });
    if (left <= 0.002) {
      put(parts.timer, { d: '' });
      return;
    }
    const angle = -Math.PI / 2 + Math.min(left, 0.9999) * 2 * Math.PI;
    const d =
      `M0 ${-r}A${r} ${r} 0 ${left > 0.5 ? 1 : 0} 1 ${(r * Math.cos(angle)).toFixed(2)} ` +
      `${(r * Math.sin(angle)).toFixed(2)}`;
    put(parts.timer, { d, class: `timer${left < 0.2 && n.role !== 'leader' ? ' soon' : ''}` });
  }

  /** @param {string} id */
  focus(id) {
    this.nodes.get(id)?.g.focus();
  }
}

/** Describes the role of a member of single-decree Paxos. @param {import('../data/view.js').NodeView} n */
function paxosRole(n) {
  const has = (/** @type {string} */ field) => n.fields.some(([name]) => name === field);
  if (has('chosen')) return 'knows the value';
  if (n.role === 'candidate') return 'sends Prepare';
  if (n.role === 'leader') return 'sends Accept';
  return has('ballot') ? 'preempted' : 'acceptor';
}

/** Describes the role of a node. @param {import('../data/view.js').NodeView} n @param {string} protocol */
export function roleText(n, protocol) {
  if (!n.up) return 'crashed';
  if (n.paused) return 'paused';
  if (protocol === SINGLE) return paxosRole(n);
  if (n.part === 'out') return 'not a member';
  if (n.part === 'leaving' || n.part === 'entering') return `${roleWord(n.role, protocol)}, ${n.part}`;
  if (n.role === 'candidate') return n.pre ? 'pre-vote' : 'candidate';
  if (n.role !== 'leader' && n.voted && n.voted !== n.id && !n.leader) return `voted for ${n.voted}`;
  return roleWord(n.role, protocol);
}

/** The hatch of a crashed node. @param {string} id */
function defs(id) {
  const pattern = s(
    'pattern',
    { id, width: 7, height: 7, patternUnits: 'userSpaceOnUse', patternTransform: 'rotate(45)' },
    s('line', { x1: 0, y1: 0, x2: 0, y2: 7, class: 'hatch-line' }),
  );
  return s('defs', {}, pattern);
}
