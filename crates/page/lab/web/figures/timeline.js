// @ts-check
/** A drawing in which time runs to the right, with a lane for each participant. It grows while it plays. */

import { s } from '../shell/dom.js';
import { arrow, beside, between, grip, label, line, pill, pillWidth } from './signs.js';

/**
 * @typedef {import('./signs.js').Tone} Tone
 * @typedef {{lane:string, from:number, to:number, text:string, tone:Tone, note?:string}} Bar
 * @typedef {{from:string, to:string, sent:number, arrives:number, text?:string, tone:Tone, id?:string,
 *   isLost?:boolean}} Arrow
 * @typedef {{lane:string, t:number, text:string, tone:Tone, down?:number, id?:string}} Mark `down` moves it
 *   off its lane. An `id` makes it a target for the reader's faults
 * @typedef {object} Timeline
 * @property {Record<string, number>} lanes their heights, by name
 * @property {number} from
 * @property {number} to
 * @property {Bar[]} [bars]
 * @property {Arrow[]} [arrows]
 * @property {Mark[]} [marks]
 */

const BAR_HEIGHT = 26;
/** Share of its way after which a lost message ends. */
const LOST_AT = 0.7;
/** Approximate width of a letter in the name of a lane. */
const LETTER = 9.5;

/** Returns the horizontal position of each time. @param {Timeline} plan @param {number} width */
export function scaleOf({ lanes, from, to }, width) {
  const left = LETTER * Math.max(...Object.keys(lanes).map((name) => name.length)) + 8;
  return (/** @type {number} */ t) => left + ((t - from) / (to - from)) * (width - left - 2);
}

/** Draws everything up to the time `now`. @param {Timeline} plan @param {number} now @param {number} width */
export function timeline(plan, now, width) {
  const { lanes, bars = [], arrows = [], marks = [] } = plan;
  const x = scaleOf(plan, width);
  const at = (/** @type {string} */ lane, /** @type {number} */ t) => ({ x: x(t), y: lanes[lane] });

  const drawLane = (/** @type {string} */ name) =>
    s(
      'g',
      { 'data-target': name },
      grip({ x: 0, y: lanes[name] }, at(name, plan.to)),
      line(at(name, plan.from), at(name, plan.to), 'muted', 'faint'),
      label({ x: 0, y: lanes[name] }, name, 'strong start', name),
    );

  const drawBar = (/** @type {Bar} */ { lane, from, to, text, tone, note }) => {
    const start = at(lane, from);
    const length = x(Math.min(now, to)) - start.x;
    const middle = beside(start, length / 2, 0);
    const fits = length + 12 >= pillWidth(text) || now >= to;
    return s(
      'g',
      { class: 'span', 'data-tone': tone, 'data-target': lane },
      s('rect', { x: start.x, y: start.y - BAR_HEIGHT / 2, width: length, height: BAR_HEIGHT, rx: 5 }),
      fits && label(middle, text, 'on-span'),
      fits && !!note && label(beside(middle, 0, -BAR_HEIGHT / 2 - 10), note, 'small', 'muted'),
    );
  };

  const drawArrow = (/** @type {Arrow} */ { from, to, sent, arrives, text, tone, id, isLost }) => {
    const direction = Math.sign(lanes[to] - lanes[from]);
    const clearance = (/** @type {string} */ lane) =>
      direction * (bars.some((bar) => bar.lane === lane) ? BAR_HEIGHT / 2 : 2);
    const start = beside(at(from, sent), 0, clearance(from));
    const end = beside(at(to, arrives), 0, -clearance(to));
    const share = now >= arrives ? 1 : (now - sent) / (arrives - sent);
    const isGone = isLost && share >= LOST_AT;
    const tip = between(start, end, isGone ? LOST_AT : Math.max(0.01, share));
    return s(
      'g',
      { 'data-target': id },
      !!id && grip(between(start, tip, 0.2), between(start, tip, 0.8)),
      isGone ? line(start, tip, tone, 'dashed') : arrow(start, tip, tone),
      isGone && label(tip, '✗', 'strong', 'violation'),
      !!text && share >= 0.5 && label(between(start, end, 0.45), text, 'small strong', tone),
    );
  };

  const drawMark = (/** @type {Mark} */ { lane, t, text, tone, down = 0, id }) => {
    const middle = Math.min(x(t), width - pillWidth(text) / 2 - 1);
    return s('g', { 'data-target': id }, pill({ x: middle, y: lanes[lane] + down }, text, tone, 'solid'));
  };

  return s(
    'g',
    {},
    s('g', {}, ...Object.keys(lanes).map(drawLane)),
    s('g', {}, ...bars.filter((bar) => bar.from < now).map(drawBar)),
    s('g', {}, ...arrows.filter((one) => one.sent < now).map(drawArrow)),
    s('g', {}, ...marks.filter((mark) => mark.t <= now).map(drawMark)),
  );
}
