// @ts-check
/** One leader crash in four protocols, while a node lacks Ann's deposit. */

import { PROTOCOLS } from '../data/protocols.js';
import { compareAddress, withProtocol } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { roleWord } from '../data/words.js';
import { s } from '../shell/dom.js';
import { arrow, beside, between, canvas, disc, label, line, pill } from './signs.js';
import { narrate, steps, story } from './story.js';

/** @typedef {Awaited<ReturnType<typeof election>>} Election */

const CRASH_NS = 2.1e9;
const SURVIVORS = ['n2', 'n3'];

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
 * Makes Raft's n2 ask for real votes, as it would in the paper. A leadership transfer lets it skip the
 * pre-vote, and its slow disk holds the request back until after the crash.
 */
export const WITHOUT_PRE_VOTE = `at 1500ms disk n2 stall 700ms
at 1500ms clock n2 rate 0.1
at 1500ms transfer n2
at 1521ms cut n1 n2
`;

/** The messages of each protocol's election, as its paper has them. @type {Record<string, string[]>} */
const DRAWN = {
  raft: ['RequestVote', 'Vote'],
  zab: ['Notification', 'LeaderInfo', 'AckEpoch', 'Propose', 'NewLeader'],
  'multi-paxos': ['Prepare', 'Promise'],
  viewstamped: ['StartViewChange', 'DoViewChange', 'GetState', 'NewState'],
};

export const FOUR_PROTOCOLS = story({
  height: 232,
  narrowHeight: 464,
  question: {
    ask: 'Can n2 become the leader?',
    answers: ['in none', 'in two', 'in all four'],
    right: 'in two',
  },
  choices: [{ label: 'Crash the leader', load }],
});

/** The protocols take turns: each has one unit of time, after one for the opening. */
async function load() {
  const runs = await Promise.all(Object.keys(DRAWN).map(election));
  const stateAt = (/** @type {number} */ t) => runs[t - 1];
  const told = narrate(steps(0, runs.length + 1), stateAt, [
    [
      'In each cluster, the leader n1 is about to crash. n3 has Ann’s deposit, and n2 does not.',
      () => runs.every((run) => run.hadDeposit.join() === 'n3'),
    ],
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
      const top = { x: ((i % columns) + 0.5) * width, y: Math.floor(i / columns) * 232 };
      return panel(run, top, t - 1 - i);
    });
    return canvas(size, ...panels);
  };
  const protocols = PROTOCOLS.map(({ id }) => id);
  return { ...told, draw, lab: compareAddress({ script: MISSED_DEPOSIT, protocols, t: CRASH_NS }) };
}

/** @param {string} protocol */
async function election(protocol) {
  const script = withProtocol(MISSED_DEPOSIT, protocol) + (protocol === 'raft' ? WITHOUT_PRE_VOTE : '');
  const trace = await Trace.whole(script);
  const events = trace.events().filter((e) => e.t > CRASH_NS);
  const won = events.find((e) => e.k === 'state' && e.s.role === 'leader');
  if (!won) throw new Error(`${protocol} has elected no leader in this run.`);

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

/** @param {Election} run @param {import('./signs.js').Point} top @param {number} progress from 0 to 1 */
function panel({ protocol, sends, carrier, hadDeposit, winner }, top, progress) {
  const at = (/** @type {string} */ id) => beside(top, -20, id === 'n2' ? 50 : 172);
  const port = (/** @type {string} */ id) => beside(at(id), 0, id === 'n2' ? 24 : -24);
  const position = progress * sends.length;
  const send = progress >= 0 ? sends[Math.floor(position)] : undefined;
  const isOver = progress >= 1;
  const hasArrived = !!carrier && position >= sends.indexOf(carrier) + 1;

  const nodes = SURVIVORS.map((id) => {
    const has = hadDeposit.includes(id) || hasArrived;
    return s(
      'g',
      {},
      disc(at(id), { id, r: 22, role: isOver && id === winner ? 'leader' : '' }),
      pill(beside(at(id), 52, 0), has ? '$100' : '$0', has ? 'committed' : 'muted', has ? 'solid' : 'dashed'),
    );
  });
  const message = () => {
    if (!send) return null;
    const place = between(port(send.from), port(send.to), position % 1);
    if (send === carrier) return pill(place, '$100', 'committed', 'solid');
    return /refused/.test(send.detail) ? pill(place, 'No', 'violation') : pill(place, send.name, 'candidate');
  };
  const name = PROTOCOLS.find(({ id }) => id === protocol)?.name.replace(' Replication', '');
  const how = hadDeposit.includes(winner) ? 'already had it' : 'had to catch up';
  return s(
    'g',
    { 'data-protocol': protocol },
    label(beside(top, 0, 10), String(name), 'strong'),
    hasArrived ? arrow(port('n3'), port('n2'), 'committed') : line(port('n2'), port('n3'), 'muted', 'faint'),
    ...nodes,
    s('g', {}, message()),
    isOver && label(beside(top, 0, 206), `The new ${roleWord('leader', protocol)}`, 'small', 'leader'),
    isOver && label(beside(top, 0, 221), how, 'small strong', 'leader'),
  );
}
