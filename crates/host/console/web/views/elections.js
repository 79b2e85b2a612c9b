/** The recent elections: their cause, and their messages as a space-time diagram. */

import { get } from '../api.js';
import { byId, h, s } from '../dom.js';
import { count, duration, number, time } from '../format.js';
import { address, state } from '../state.js';
import { card, empty, heading, link, note, prose, table } from '../widgets.js';

/**
 * @typedef {{'time-us':number, member:string, kind:string, peer:string|null, name:string, detail:string}}
 * Event
 */

const LANE_HEIGHT = 104;
const LABEL_WIDTH = 76;
/** Minimum distance between two moments, in pixels. */
const STEP_MIN = 46;

/**
 * The cause, given the previous leader, and advice.
 * @type {Record<string, [(leader:string) => string, string]>}
 */
const CAUSES = {
  transfer: [
    (leader) => `${leader} handed over`,
    'An operator moved the leader, or it was stopped or removed in good order.',
  ],
  disconnected: [
    (leader) => `The connection to ${leader} closed`,
    'Usually its process has ended. Look at its log.',
  ],
  silent: [
    (leader) => `${leader} fell silent`,
    'It was paused, overloaded or cut off. Compare its sync durations with `election-timeout`.',
  ],
  'stepped-down': [
    (leader) => `${leader} stepped down`,
    'It lost contact with a majority, or its disk stalled.',
  ],
  start: [() => 'The members started', 'None of those that report had known a leader since its start.'],
  unknown: [
    () => 'The cause is unknown',
    'The members that have seen it are unreachable, or have restarted.',
  ],
};

/** @param {any} election */
const causeOf = ({ cause, previous }) => (CAUSES[cause] ?? CAUSES.unknown)[0](previous ?? 'The leader');

/** @type {import('../views.js').View} */
export function elections({ term }) {
  /** @type {any[]|undefined} */ let all;
  function draw() {
    const shown = all?.find((election) => String(election.term) === term) ?? all?.[0];
    const line = (/** @type {any} */ election) => ({
      key: String(election.term),
      class: election === shown ? 'selected' : '',
      cells: [
        link(
          address('elections', { term: String(election.term) }),
          election.leader ? `Term ${election.term}` : 'In progress',
        ),
        election.leader && time(election['ended-us'] / 1000),
        election.leader,
        causeOf(election),
        gapOf(election),
      ],
    });
    return [
      heading('Elections'),
      all && (shown ? detail(shown) : empty('No elections', 'Members remember those since their start.')),
      all &&
        shown &&
        card(
          'Recent elections',
          [],
          table(['Election', 'Time', 'Winner', 'Cause', 'Since the last leader was heard'], all.map(line)),
        ),
    ];
  }
  return { draw, everyMs: 3_000, load: async () => (all = (await get('/elections')).elections) };
}

/** @param {any} election */
function gapOf({ 'ended-us': ended, 'last-heard-us': heard }) {
  return ended && heard ? duration((ended - heard) / 1000) : '';
}

/** @param {any} election */
function detail(election) {
  const { leader, term, previous, omitted, 'last-heard-us': heard, 'reported-by': reporters } = election;
  /** @type {Event[]} */ const events = [...election.events];
  if (heard && election.cause !== 'transfer')
    events.push({ 'time-us': heard, member: previous, kind: 'heard', peer: null, name: '', detail: '' });
  events.sort((a, b) => a['time-us'] - b['time-us']);
  const lanes = [
    ...new Set([
      ...state.cluster.members.map(({ name }) => name),
      ...events.flatMap(({ member, peer }) => [member, peer ?? member]),
    ]),
  ];
  const absent = lanes.filter((name) => !reporters.includes(name));
  const line = (/** @type {Event} */ event, /** @type {number} */ i) => ({
    key: String(i),
    cells: [
      `+${elapsed(event['time-us'] - events[0]['time-us'])}`,
      event.member,
      described(event),
      event.detail,
    ],
  });
  return card(
    leader ? `${leader} won term ${term}` : `No leader at ${reporters.join(', ')}`,
    [],
    h(
      'p',
      { id: 'cause' },
      h('strong', {}, `${causeOf(election)}. `),
      ...prose((CAUSES[election.cause] ?? CAUSES.unknown)[1]),
    ),
    events.length > 0 &&
      h(
        'div',
        { class: 'scroll', tabindex: 0, role: 'group', 'aria-label': 'Space-time diagram' },
        diagram(events, lanes, absent, previous),
      ),
    note(
      'Time runs to the right, one step for each moment. A short dashed arrow has no known arrival. ',
      absent.length > 0 && `There is no record of ${absent.join(', ')}. `,
      omitted > 0 && `${count(omitted, 'event')} in the middle are omitted.`,
    ),
    h(
      'details',
      {},
      h('summary', {}, `All ${count(events.length, 'event')} as a table`),
      table(['Time', 'Member', 'Event', 'Content'], events.map(line)),
    ),
  );
}

/** Keeps the milliseconds also after a long silence. @param {number} us */
const elapsed = (us) => `${number(Number((us / 1000).toFixed(us < 100_000 ? 1 : 0)))} ms`;

/** @param {Event} event */
function described({ kind, name, peer }) {
  if (kind === 'send') return `sends ${name} to ${peer}`;
  if (kind === 'receive') return `receives ${name} from ${peer}`;
  if (kind === 'disconnect') return `loses ${peer}`;
  if (kind === 'heard') return 'last heard';
  return name !== 'follower' ? name : peer ? `follows ${peer}` : 'no leader';
}

/**
 * Returns the arrival of each message that has one: equal messages are paired by their times.
 * @param {Event[]} events
 */
function arrivals(events) {
  /** @type {Map<Event, Event>} */ const pairs = new Map();
  for (const arrival of events.filter(({ kind }) => kind === 'receive')) {
    const sends = events.filter(
      (event) =>
        event.kind === 'send' &&
        !pairs.has(event) &&
        event.member === arrival.peer &&
        event.peer === arrival.member &&
        event.name === arrival.name &&
        event.detail === arrival.detail,
    );
    // With different clocks, a message can seem to arrive before it was sent.
    const sent = sends.findLast((event) => event['time-us'] <= arrival['time-us']) ?? sends[0];
    if (sent) pairs.set(sent, arrival);
  }
  return pairs;
}

/**
 * @typedef {{x:(event:Event) => number, y:(name:string|null) => number, left:number, width:number}} Layout
 */

/** @param {Event[]} events @param {string[]} lanes @param {string[]} absent @param {string|null} previous */
function diagram(events, lanes, absent, previous) {
  const moments = [...new Set(events.map((event) => event['time-us']))];
  const left = 16 + 9 * Math.max(...lanes.map((name) => name.length));
  const step = Math.max(STEP_MIN, (byId('view').clientWidth - left - 130) / moments.length);
  const [width, height] = [left + 80 + step * moments.length, lanes.length * LANE_HEIGHT + 24];
  const at = (/** @type {number} */ i) => Math.round(left + 40 + step * i);
  /** @type {Layout} */
  const layout = {
    left,
    width,
    x: (event) => at(moments.indexOf(event['time-us'])),
    y: (name) => (lanes.indexOf(name ?? '') + 0.5) * LANE_HEIGHT,
  };
  const ticks = moments.flatMap((us, i) => [
    s('path', { class: 'tick', d: `M${at(i)} 8V${height - 24}` }),
    (step > LABEL_WIDTH || i % 2 === 0) &&
      s('text', { class: 'moment', x: at(i), y: height - 6 }, elapsed(us - moments[0])),
  ]);
  const head = s(
    'marker',
    { id: 'head', viewBox: '0 0 8 8', refX: 10, refY: 4, markerWidth: 6, markerHeight: 6, orient: 'auto' },
    s('path', { d: 'M0 0l8 4-8 4z' }),
  );
  const drawn = lanes.map((name) =>
    lane(
      name,
      events.filter(({ member }) => member === name),
      name === previous ? 'leader' : absent.includes(name) ? 'unknown' : 'follower',
      absent.includes(name),
      layout,
    ),
  );
  return s(
    'svg',
    {
      class: 'spacetime',
      width,
      height,
      role: 'img',
      'aria-label': 'The election. The table below has the same events.',
    },
    head,
    ...ticks,
    ...messages(events, layout),
    ...drawn,
  );
}

/**
 * @param {string} name @param {Event[]} events @param {string} role @param {boolean} isAbsent
 * @param {Layout} layout
 */
function lane(name, events, role, isAbsent, { x, y, left, width }) {
  const [lines, marks, level] = [s('g'), s('g'), y(name)];
  const shown = events
    .filter(({ kind }) => kind !== 'send' && kind !== 'receive')
    .filter((event, i, all) => !i || described(event) !== described(all[i - 1]));
  let [side, labelled] = [1, -Infinity];
  let from = left;
  for (const [i, event] of shown.entries()) {
    lines.append(s('path', { class: `lane ${role}`, d: `M${from} ${level}H${x(event)}` }));
    from = x(event);
    // A leader that has restarted since has no events of its own here.
    if (event.kind === 'role') role = event.name;
    else if (event.kind === 'heard' && (isAbsent || events.length === 1)) role = 'unknown';
    if (shown[i + 1] && x(shown[i + 1]) === from) continue;
    const together = shown.filter((other) => x(other) === from);
    const cause = together.find(({ kind }) => kind === 'disconnect') ?? event;
    // Close labels take turns above and below the lane.
    side = from - labelled < LABEL_WIDTH ? -side : level > LANE_HEIGHT ? 1 : -1;
    labelled = from;
    marks.append(
      s(
        'g',
        { class: `node ${cause.kind === 'role' ? role : 'down'}`, transform: `translate(${from},${level})` },
        cause.name === 'leader' && s('circle', { r: 10 }),
        s('circle', { r: 6 }),
        s('text', { y: 4 + 19 * side }, described(cause)),
      ),
    );
  }
  lines.append(s('path', { class: `lane ${role}`, d: `M${from} ${level}H${width}` }));
  return s('g', {}, s('text', { class: 'name', y: level + 5 }, name), lines, marks);
}

/** @param {Event[]} events @param {Layout} layout */
function messages(events, { x, y }) {
  const [pairs, labelled] = [arrivals(events), new Set()];
  const paired = new Set(pairs.values());
  // Of the messages of one moment, one that has arrived gets the label.
  const shown = events
    .filter((event) => event.kind === 'send' || (event.kind === 'receive' && !paired.has(event)))
    .sort((a, b) => Number(pairs.has(b)) - Number(pairs.has(a)));
  return shown.map((event) => {
    const [arrival, here, there] = [pairs.get(event), y(event.member), y(event.peer)];
    const [x1, y1, x2, y2] = arrival
      ? [x(event), here, Math.max(x(event), x(arrival)), there]
      : event.kind === 'send'
        ? [x(event), here, x(event) + 18, here + 30 * Math.sign(there - here)]
        : [x(event) - 18, there, x(event), here];
    const isFirst = !labelled.has(x1) && labelled.add(x1);
    const part = Math.min(1.3, 40 / Math.abs(y2 - y1));
    return s(
      'g',
      { class: arrival ? 'message' : 'message lost' },
      s('title', {}, `${event.member} ${described(event)}: ${event.detail}`),
      s('path', { d: `M${x1} ${y1}L${x2} ${y2}`, 'marker-end': 'url(#head)' }),
      isFirst &&
        s(
          'text',
          { x: x1 + (x2 - x1) * part, y: y1 + (y2 - y1) * part + 4 },
          event.name + (event.detail.includes('refused') ? ' ✕' : ''),
        ),
    );
  });
}
