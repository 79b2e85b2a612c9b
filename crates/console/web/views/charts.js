/** Charts of one member's last hour, with its alarms and the cluster's elections. */

import { get } from '../api.js';
import { h, palette, update } from '../dom.js';
import { duration, number, size, time } from '../format.js';
import { address, state } from '../state.js';
import uPlot from '../vendor/uplot.js';
import { card, empty, heading, link, note, table, tabs } from '../widgets.js';

/**
 * @typedef {{title:string, format:(value:number) => string, series:Record<string, (sample:any) =>
 * number|undefined>}} Figure
 */
/** @typedef {{ms:number, endMs?:number, text:string, href:string}} Mark */

const SAMPLES_MAX = 720;
const POWERS_OF_TWO = Array.from({ length: 48 }, (_, power) => 2 ** power);
const HEIGHT = 170;
/** Colour and dashes of the first, second and third series. @type {[string, number[]][]} */
const STROKES = [
  ['info', []],
  ['good', [6, 3]],
  ['bad', [2, 3]],
];

/** @param {string} title @param {string} name @returns {Figure} */
const latency = (title, name) => ({
  title,
  format: (us) => duration(us / 1000),
  series: { mean: (sample) => sample[name]?.[0], '99 % within': (sample) => sample[name]?.[1] },
});

/** @type {Figure[]} */
const FIGURES = [
  {
    title: 'Requests per second',
    format: number,
    series: { writes: (s) => s.writes, reads: (s) => s.reads, failed: (s) => s.failures },
  },
  latency('Latency of writes', 'write-us'),
  latency('Latency of linearizable reads', 'read-us'),
  { title: 'Syncs per second', format: number, series: { syncs: (s) => s.syncs } },
  latency('Duration of syncs', 'sync-us'),
  { title: 'State on disk', format: size, series: { size: (s) => s['state-bytes'] } },
  { title: 'Keys in the store', format: number, series: { keys: (s) => s.keys } },
];

/** @type {import('../views.js').View} */
export function charts({ member = String(state.cluster['view-of'].id), minutes = '60' }) {
  /** @type {any[]|undefined} */ let samples;
  /** @type {Mark[]} */ let marks = [];
  const plots = FIGURES.map((figure) => new Plot(figure, () => marks));
  const grid = h('div', { class: 'charts', key: plots }, ...plots.map(({ box }) => box));

  async function load() {
    const [history, { elections }] = await Promise.all([
      get('/history', { since: samples?.at(-1)?.['time-ms'] }, { member }),
      get('/elections'),
    ]);
    const all = [...(samples ?? []), ...history.samples].slice(-SAMPLES_MAX);
    const from = all.at(-1)?.['time-ms'] - Number(minutes) * 60_000;
    samples = all.filter((sample) => sample['time-ms'] >= from);
    marks = marksOf(samples, elections).filter(({ ms }) => ms >= from);
    for (const plot of plots) plot.show(samples);
  }

  const draw = () => [
    heading(
      'Charts',
      tabs(
        'Member',
        state.cluster.members.map(({ id, name }) => [
          name,
          address('charts', { member: id, minutes }),
          String(id) === member,
        ]),
      ),
      tabs(
        'Period',
        ['5', '15', '60'].map((span) => [
          `${span} min`,
          address('charts', { member, minutes: span }),
          span === minutes,
        ]),
      ),
    ),
    note(
      'Each member counts its own clients, since its start. ' +
        'A line with ▼ marks an election, and a shaded area an alarm.',
    ),
    samples &&
      (samples.length > 1 ? grid : empty('No samples yet', 'A member takes one every five seconds.')),
    marks.length > 0 &&
      card(
        'Elections and alarms',
        [],
        table(
          ['Time', 'Event'],
          marks.map(({ ms, text, href }) => ({ key: text, cells: [time(ms), link(href, text)] })),
        ),
      ),
  ];
  return { load, draw, everyMs: 5_000, close: () => plots.forEach((plot) => plot.close()) };
}

/** @param {any[]} samples @param {any[]} elections */
function marksOf(samples, elections) {
  /** @type {Mark[]} */
  const marks = elections
    .filter(({ leader }) => leader)
    .map(({ leader, term, 'ended-us': us }) => ({
      ms: us / 1000,
      text: `${leader} was elected in term ${term}`,
      href: address('elections', { term }),
    }));
  let raised = '';
  for (const { alarms, 'time-ms': ms } of samples) {
    if (raised) marks[marks.length - 1].endMs = ms;
    if (alarms.length && alarms.join(', ') !== raised)
      marks.push({ ms, endMs: ms, text: `Alarm: ${alarms.join(', ')}`, href: '#cluster' });
    raised = alarms.join(', ');
  }
  return marks.sort((a, b) => b.ms - a.ms);
}

/** Colours are functions, so that each drawing has those of the current theme. @param {string} name */
const colour = (name) => () => palette([name])[name];

class Plot {
  /** @param {Figure} figure @param {() => Mark[]} marks */
  constructor(figure, marks) {
    this.figure = figure;
    this.legend = h('div', { class: 'legend' });
    const canvas = h('div', { class: 'plot', role: 'img', 'aria-label': `Chart: ${figure.title}` });
    this.box = card(figure.title, [], canvas, this.legend);
    const axis = {
      stroke: colour('muted'),
      grid: { stroke: colour('line'), width: 1 },
      ticks: { show: false },
      font: '12px system-ui, sans-serif',
    };
    const clock = (/** @type {number} */ ms) => time(ms).slice(-8);
    const lines = Object.keys(figure.series).map((_, i) => ({
      stroke: colour(STROKES[i][0]),
      dash: STROKES[i][1],
      width: 2,
      fill: i ? undefined : () => `${colour('info')()}1c`,
      points: { show: false, size: 5, filter: isolatedPoints },
    }));
    this.plot = new uPlot(
      {
        width: 300,
        height: HEIGHT,
        ms: 1,
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, sync: { key: 'charts' } },
        scales: { y: { range: (/** @type {any[]} */ ...[, , max]) => [0, Math.max(1, max * 1.1)] } },
        axes: [
          {
            ...axis,
            size: 28,
            space: 90,
            grid: { show: false },
            values: (/** @type {any[]} */ ...[, ticks]) => ticks.map(clock),
          },
          {
            ...axis,
            size: 68,
            ...(figure.format === size && { incrs: POWERS_OF_TWO }),
            values: (/** @type {any[]} */ ...[, ticks]) => ticks.map(figure.format),
          },
        ],
        series: [{}, ...lines],
        hooks: {
          draw: [(/** @type {any} */ plot) => drawMarks(plot, marks())],
          setCursor: [() => this.#drawLegend()],
        },
      },
      [[], ...lines.map(() => [])],
      canvas,
    );
    this.observer = new ResizeObserver(
      () => canvas.clientWidth && this.plot.setSize({ width: canvas.clientWidth, height: HEIGHT }),
    );
    this.observer.observe(canvas);
  }

  /** @param {any[]} samples */
  show(samples) {
    const columns = Object.values(this.figure.series).map((value) =>
      samples.map((sample) => value(sample) ?? null),
    );
    this.plot.setData([samples.map((sample) => sample['time-ms']), ...columns]);
    this.#drawLegend();
  }

  /** Shows the values at the cursor, or the latest ones. */
  #drawLegend() {
    const [times, ...columns] = this.plot?.data ?? [[]];
    if (!times.length) return;
    const at = Math.min(this.plot.cursor.idx ?? Infinity, times.length - 1);
    const entries = Object.keys(this.figure.series).map((name, i) =>
      h(
        'span',
        { class: `series ${STROKES[i][0]}` },
        `${name} `,
        h('strong', {}, columns[i][at] === null ? '–' : this.figure.format(columns[i][at])),
      ),
    );
    update(this.legend, ...entries, h('time', {}, time(times[at])));
  }

  close() {
    this.observer.disconnect();
    this.plot.destroy();
  }
}

/**
 * Returns the samples that no line shows, because they have no neighbour.
 * @param {any} plot @param {number} series
 */
function isolatedPoints(plot, series) {
  /** @type {(number|null)[]} */ const values = plot.data[series];
  return [...values.keys()].filter(
    (i) => values[i] !== null && (values[i - 1] ?? values[i + 1] ?? null) === null,
  );
}

/** @param {any} plot @param {Mark[]} marks */
function drawMarks(plot, marks) {
  const {
      ctx,
      bbox: { left, top, width, height },
    } = plot,
    unit = devicePixelRatio;
  ctx.save();
  for (const { ms, endMs } of marks) {
    const [x, end] = [ms, endMs ?? ms].map((at) => plot.valToPos(at, 'x', true));
    if (x < left - 1 || x > left + width + 1) continue;
    ctx.fillStyle = endMs ? `${colour('bad')()}40` : colour('warning')();
    ctx.fillRect(x, top, Math.max(unit, end - x), height);
    if (!endMs) ctx.fill(new Path2D(`M${x + unit / 2} ${top}l${-5 * unit} ${-8 * unit}h${10 * unit}z`));
  }
  ctx.restore();
}
