// @ts-check
/** One leader crash in four protocols, while a node lacks Ann's deposit. */

import { PROTOCOLS } from '../data/protocols.js';
import { compareAddress, withProtocol } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { s } from '../shell/dom.js';
import { arrow, beside, between, canvas, disc, label, line, pill } from './signs.js';
import { crashOf } from './simulation.js';
import { narrate, narrateChanges, steps, story } from './story.js';

/** @typedef {Awaited<ReturnType<typeof election>>} Election */

const CRASH_NS = 2.1e9;
const SURVIVORS = ['n2', 'n3'];
/** Height of each node in a panel. @type {Record<string, number>} */
const HEIGHTS = { n1: 42, n2: 86, n3: 202 };
const PANEL_HEIGHT = 248;
const RADIUS = 19;
/** Maximum number of messages that leave a trace. Older ones give way. */
const TRACES_MAX = 6;

/** n2 misses the deposit. The clock of n3 is slow, so that two candidates do not compete. */
export const MISSED_DEPOSIT = `synod-script 1
protocol raft
nodes 3
seed 2
for 2650ms
transport datagrams
latency 20ms
disk 2ms
election 400ms
heartbeat 120ms
at 2s cut n1 n2
at 2s put Ann $100 on n1
at 2.1s clock n3 rate 0.5
at 2.1s crash n1
`;

/**
 * Makes n2 the first to stand, and in Raft without a pre-vote, as in the paper. A leadership transfer lets it
 * skip that, and a pause holds the transfer back until after the crash.
 */
export const WITHOUT_PRE_VOTE = `at 1500ms pause n2
at 1500ms transfer n2
at 1521ms cut n1 n2
at 2130ms resume n2
`;

/** The messages of each protocol's election, as its paper has them. @type {Record<string, string[]>} */
const DRAWN = {
  raft: ['RequestVote', 'Vote'],
  zab: ['Notification', 'LeaderInfo', 'AckEpoch', 'Propose', 'NewLeader'],
  'multi-paxos': ['Prepare', 'Promise'],
  viewstamped: ['StartViewChange', 'DoViewChange', 'GetState', 'NewState'],
};

export const FOUR_PROTOCOLS = story({
  height: PANEL_HEIGHT,
  narrowHeight: 2 * PANEL_HEIGHT,
  question: {
    ask: 'Can n2 become the leader?',
    right: 'in two',
    replies: {
      'in none': 'Multi-Paxos and Viewstamped let n2 catch up.',
      'in two': 'in Multi-Paxos and Viewstamped, after catching up.',
      'in all four': 'Raft and Zab elect a node that has the deposit.',
    },
  },
  choices: [{ label: 'Crash the leader', load }],
});

/**
 * The protocols take turns: each has one unit of time, after one for the opening and one for the crash.
 * @param {import('./story.js').Changes} [changes]
 */
async function load(changes) {
  const crashed = changes?.faults.map(({ target }) => target) ?? [];
  const crashes = crashed.map((id) => `at 2.1s crash ${id}\n`).join('');
  const script = MISSED_DEPOSIT + WITHOUT_PRE_VOTE + crashes;
  const runs = await Promise.all(Object.keys(DRAWN).map((protocol) => election(script, protocol)));
  const times = steps(0, runs.length + 2);
  const stateAt = (/** @type {number} */ t) => runs[t - 2];
  const told = changes
    ? narrateChanges(times, changes, outcomeOf(runs))
    : narrate(times, stateAt, [
        [
          'In each cluster, the leader n1 is about to crash. n3 has Ann’s deposit, and n2 does not.',
          () => runs.every((run) => run.hadDeposit.join() === 'n3'),
        ],
        ['n1 crashes, so n2 or n3 has to take over.', (run) => !run],
        [
          'Raft: n2 asks for a vote and is refused. n3 wins, and it has the deposit.',
          (run) => run?.winner === 'n3' && run.sends.some((e) => /refused/.test(e.detail)),
        ],
        [
          'Zab: the nodes elect n3, whose log is the newest. It brings n2 up to date before it leads.',
          (run) => run?.winner === 'n3' && run.carrier,
        ],
        [
          'Multi-Paxos: n2 may lead, because n3’s promise brings it the deposit.',
          (run) => run?.winner === 'n2' && run.carrier?.name === 'Promise',
        ],
        [
          'Viewstamped Replication: it is n2’s turn. It sees that n3’s log is more recent, and fetches it.',
          (run) => run?.winner === 'n2' && run.carrier?.name === 'NewState',
        ],
        ['Whoever leads now has the deposit.', (run) => !run && runs.every((one) => one.isKept)],
      ]);

  /** @type {import('./story.js').Run['draw']} */
  const draw = (t, size) => {
    const columns = size.isNarrow ? 2 : 4;
    const width = size.width / columns;
    const panels = runs.map((run, i) => {
      const top = { x: ((i % columns) + 0.5) * width, y: Math.floor(i / columns) * PANEL_HEIGHT };
      return panel(run, top, t - 2 - i, t < 1 ? [] : ['n1', ...crashed]);
    });
    return canvas(size, ...panels);
  };
  const protocols = PROTOCOLS.map(({ id }) => id);
  return {
    ...told,
    draw,
    faultsAt: () => SURVIVORS.filter((id) => !crashed.includes(id)).map((id) => crashOf(id, 1)),
    lab: compareAddress({ script, protocols, t: CRASH_NS }),
    inLab: runs
      .map(({ protocol, winner }) => `${protocol}: ${winner}`)
      .sort()
      .join(', '),
  };
}

/** @param {Election[]} runs @returns {import('./moment.js').Outcome} */
function outcomeOf(runs) {
  const count = runs.filter(({ winner }) => winner).length;
  if (count) return { kind: 'good', says: `${count} of the four protocols elect a leader.` };
  return { kind: 'open', says: 'Without a majority, none of the four protocols elects a leader.' };
}

/** @param {string} script @param {string} protocol */
async function election(script, protocol) {
  const trace = await Trace.whole(withProtocol(script, protocol));
  const events = trace.events().filter((e) => e.t > CRASH_NS);
  const won = events.find((e) => e.k === 'state' && e.s.role === 'leader') ?? { t: trace.until, n: '' };

  const holders = (/** @type {number} */ t) =>
    view(trace, t)
      .nodes.filter((n) => SURVIVORS.includes(n.id) && n.log.some((entry) => entry[2] === 'Ann=$100'))
      .map((n) => n.id);
  // Repetitions of a message are drawn once.
  const sends = events
    .filter((e) => e.k === 'send' && DRAWN[protocol].includes(e.name) && SURVIVORS.includes(e.to))
    .filter((e) => (trace.ends.get(e.m)?.t ?? Infinity) <= won.t)
    .filter((e, i, all) => i === all.findIndex((other) => other.name === e.name && other.from === e.from));
  return {
    protocol,
    sends,
    carrier: sends.find((e) => e.to === 'n2' && /\b1 (entr|value)/.test(e.detail)),
    hadDeposit: holders(CRASH_NS),
    winner: String(won.n),
    isKept: holders(won.t).includes(won.n),
  };
}

/**
 * @param {Election} run @param {import('./signs.js').Point} top @param {number} progress from 0 to 1
 * @param {string[]} crashed
 */
function panel({ protocol, sends, carrier, hadDeposit, winner }, top, progress, crashed) {
  const at = (/** @type {string} */ id) => beside(top, -60, HEIGHTS[id]);
  const port = (/** @type {string} */ id) => beside(at(id), 0, id === 'n2' ? RADIUS + 2 : -RADIUS - 2);
  const position = progress * sends.length;
  const send = progress >= 0 ? sends[Math.floor(position)] : undefined;
  const isOver = progress >= 1 && !!winner;
  const hasArrived = !!carrier && position >= sends.indexOf(carrier) + 1;

  const nodes = Object.keys(HEIGHTS).map((id) => {
    const has = id === 'n1' || hadDeposit.includes(id) || hasArrived;
    const leads = id === 'n1' || (isOver && id === winner);
    return s(
      'g',
      {},
      disc(at(id), { id, r: RADIUS, role: crashed.includes(id) ? 'crashed' : leads ? 'leader' : '' }),
      pill(beside(at(id), 52, 0), has ? '$100' : '$0', has ? 'committed' : 'muted', has ? 'solid' : 'dashed'),
    );
  });
  const wordsOf = (/** @type {(typeof sends)[0]} */ e) =>
    e === carrier
      ? ['$100', 'committed']
      : /refused/.test(e.detail)
        ? ['No', 'violation']
        : [e.name, 'candidate'];
  const message = () => {
    if (!send) return null;
    const [text, tone] = wordsOf(send);
    return pill(beside(between(port(send.from), port(send.to), position % 1), 30, 0), text, tone, 'solid');
  };
  const traces = sends
    .slice(0, Math.max(0, Math.floor(position)))
    .slice(-TRACES_MAX)
    .map((e, i) => {
      const [text, tone] = wordsOf(e);
      const words = `${e.from === 'n2' ? '↓' : '↑'} ${text}`;
      return label(beside(port('n2'), 10, 6 + 13 * i), words, 'small strong start', tone);
    });
  const name = PROTOCOLS.find(({ id }) => id === protocol)?.name.replace(' Replication', '');
  const how = hadDeposit.includes(winner) ? 'already had it' : 'had to catch up';
  return s(
    'g',
    { 'data-protocol': protocol },
    label(beside(top, 0, 10), String(name), 'strong'),
    hasArrived ? arrow(port('n3'), port('n2'), 'committed') : line(port('n2'), port('n3'), 'muted', 'faint'),
    ...nodes,
    s('g', { class: 'trace' }, ...traces),
    s('g', {}, message()),
    isOver && label(beside(top, 0, PANEL_HEIGHT - 12), `${winner} ${how}`, 'small strong', 'leader'),
  );
}
