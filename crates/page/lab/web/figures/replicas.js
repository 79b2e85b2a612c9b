// @ts-check
/** Figures about the troubles of replication: a stale replica, three kinds of silence, and a partition. */

import { TIMEOUTS_ONLY, silentCrash } from '../data/script.js';
import { Trace } from '../data/trace.js';
import { view } from '../data/view.js';
import { list } from '../data/words.js';
import { TRIANGLE, network } from './network.js';
import { label, verdict } from './signs.js';
import { MS, at, choice, heartbeats, leads, simulate, stored } from './simulation.js';
import { story } from './story.js';

/**
 * @typedef {import('./simulation.js').State} State
 * @typedef {import('./story.js').Captions<State>} Captions
 */

const TWO_REPLICAS = `synod-script 1
protocol eventual
nodes 2
for 4s
transport datagrams
latency 1500ms
election 20s
disk 5ms
at 300ms propose $100 on n1
`;

/** @param {string} label @param {string} time of the read @param {Captions} captions */
function readAt(label, time, captions) {
  return choice(label, {
    outcome: ({ answered }) => {
      const read = answered.find((one) => one.isRead && !one.isRefused);
      if (!read) return { kind: 'open', says: 'Ann gets no balance from n2.' };
      return { kind: read.value ? 'good' : 'bad', says: `n2 says that Ann has ${read.value ?? '$0'}.` };
    },
    script: TWO_REPLICAS + at(time, 'propose read on n2'),
    opensMs: 700,
    tripMs: 200,
    labels: [(e, sender) => e.name === 'Updates' && { text: String(stored(sender)), tone: 'leader' }],
    captions: [
      [
        'n1 has told Ann “done”. The news of her $100 is still on its way to n2.',
        ({ n2, answered }) => answered.length === 1 && !stored(n2),
      ],
      ...captions,
    ],
    draw: network({
      places: { n1: [0.16, 144], n2: [0.84, 144] },
      clients: { n1: 'Ann', n2: 'Ann' },
      inside: (node) => stored(node) ?? '$0',
    }),
  });
}

export const STALE_REPLICA = story({
  height: 184,
  question: {
    ask: 'What does n2 say if she asks now?',
    right: '$0',
    replies: {
      $100: 'n2 says that only once the news has arrived.',
      $0: 'if she asks at once, her question arrives before the news.',
      'an error': 'n2 cannot know that it has missed anything.',
    },
  },
  choices: [
    readAt('Ask n2 now', '950ms', [
      ['Ann asks n2, which knows only its own replica.', ({ n2, asked }) => asked[1] && !stored(n2)],
      [
        'n2 says that she has $0. Her question got there before the news.',
        ({ n2, answered }) => answered[1]?.value === null && !stored(n2),
      ],
    ]),
    readAt('Ask a little later', '2.1s', [
      ['Ann waits a moment, while the news travels.', ({ t, asked }) => t > 700 * MS && !asked[1]],
      ['The news has reached n2 by the time Ann asks.', ({ n2, asked }) => asked[1] && stored(n2)],
      ['This time n2 says $100. She was lucky.', ({ answered }) => answered[1]?.value === '$100'],
    ]),
  ],
});

const SILENCE_MS = 1235;
/** Unlike the leader of the Raft paper, n1 would soon step down by itself. */
const KEEPS_LEADING = 'clock n1 rate 0.2';

/**
 * @param {string} label
 * @param {() => Promise<string[]>} fault returns actions of a script
 * @param {Captions[0]} first @param {Captions[0]} last
 */
function silence(label, fault, first, last) {
  const load = async (/** @type {import('./story.js').Changes=} */ changes) =>
    simulate(
      {
        outcome: whoIsInCharge,
        script: TIMEOUTS_ONLY + at(`${SILENCE_MS}ms`, ...(await fault())),
        opensMs: SILENCE_MS - 1,
        labels: [(e, sender) => sender.id === 'n1' && heartbeats(e, sender)],
        captions: [
          [
            'n1 is in charge. Each of its heartbeats refills the rings of n2 and n3.',
            (s) => s.n1.role === 'leader',
          ],
          first,
          [
            'n2 has heard nothing for too long. It guesses that n1 is dead.',
            ({ n2 }) => (n2.role !== 'leader' && !n2.timer) || n2.role === 'candidate',
          ],
          last,
        ],
        draw: network({
          places: TRIANGLE,
          hasTimers: true,
          note: ({ role }) =>
            ({ leader: 'in charge', candidate: 'taking over', crashed: role })[role] ?? 'waiting',
        }),
      },
      changes,
    );
  return { label, load };
}

/** @param {State} state @returns {import('./moment.js').Outcome} */
function whoIsInCharge({ nodes }) {
  const ids = nodes.filter(leads).map(({ id }) => id);
  if (ids.length > 1) return { kind: 'bad', says: `${list(ids)} both believe that they are in charge.` };
  return ids.length
    ? { kind: 'good', says: `${ids[0]} is in charge.` }
    : { kind: 'open', says: 'Nobody is in charge.' };
}

/** Delays the heartbeats in flight. Later ones wait behind them on the same connections. */
async function delays() {
  const { messages } = view(await Trace.whole(TIMEOUTS_ONLY), SILENCE_MS * MS);
  return [...messages.filter((m) => m.from === 'n1').map((m) => `delay m${m.m} 1500ms`), KEEPS_LEADING];
}

/** @param {State} state */
const bothLead = ({ n1, n2 }) => n1.role === 'leader' && n2.role === 'leader';

export const SILENCE = story({
  height: 216,
  choices: [
    silence(
      'Crash n1',
      async () => silentCrash('n1'),
      ['n1 crashes, and its heartbeats stop.', ({ n1 }) => n1.role === 'crashed'],
      ['n2 takes over. This time its guess was right.', (s) => s.n2.role === 'leader' && !bothLead(s)],
    ),
    silence(
      'Cut n1 off',
      async () => ['isolate n1', KEEPS_LEADING],
      [
        'n1 is fine, but its heartbeats no longer get through.',
        ({ n1 }) => n1.isCutOff && n1.role === 'leader',
      ],
      ['n2 takes over, but n1 is alive. Two nodes now believe that they are in charge.', bothLead],
    ),
    silence(
      'Delay messages',
      delays,
      [
        'Nothing is broken, but the heartbeats are very slow.',
        (s) => s.t >= SILENCE_MS * MS && !s.n1.isCutOff,
      ],
      [
        'n2 takes over while the heartbeats are still on their way. Again, two nodes are in charge.',
        bothLead,
      ],
    ),
  ],
});

/** The only key says who has the account's last $100. @param {string} protocol @param {string} lines */
const partitioned = (protocol, lines) => `synod-script 1
protocol ${protocol}
nodes 3
seed 2
for 11s
latency 60ms
disk 2ms
election 400ms
at 1.2s put x bank on n1
at 1.6s partition n1 | n2 n3
at 3s put x Ben on n2
${lines}at 9s heal
`;

/** Returns the people who were paid. @param {State} state */
function paid({ answered }) {
  return answered
    .filter((one) => !one.isRead && !one.isRefused && one.value !== 'bank')
    .map((one) => one.value);
}

/** @param {State} state */
const annsRead = ({ answered }) => answered.find((one) => one.isRead);

const drawSides = network({
  places: { n1: [0.12, 140], n2: [0.6, 140], n3: [0.88, 140] },
  clients: { n1: 'Ann', n2: 'Ben' },
  inside: (node) => (stored(node) === 'bank' ? '$100' : '$0'),
  note: (node) => (/Ann|Ben/.test(stored(node) ?? '') ? `paid ${stored(node)}` : ''),
  words: ({ isRead, value }) =>
    isRead ? ['balance?', value === 'bank' ? '$100' : '$0'] : ['pay $100', 'paid'],
  more: (state, width) => {
    const read = annsRead(state);
    const total = 100 * paid(state).length;
    const x = width / 2;
    const verdicts = [
      verdict({ x: x - 106, y: 220 }, 'linearizable', !read || read.isRefused || read.value !== 'bank'),
      verdict({ x: x + 34, y: 220 }, 'available', !read?.isRefused),
    ];
    return [
      label({ x: x + 102, y: 220 }, `$${total} paid`, 'strong start', total > 100 ? 'violation' : 'text'),
      ...verdicts,
    ];
  },
});

/** @param {string} label @param {string} script @param {Captions} captions */
function decision(label, script, captions) {
  return choice(label, {
    script,
    outcome: (state) => {
      const total = 100 * paid(state).length;
      return { kind: total > 100 ? 'bad' : 'good', says: `The bank has paid $${total} out of $100.` };
    },
    opensMs: 3850,
    tripMs: 300,
    labels: [(e) => e.name === 'Updates' && e.t > 9000 * MS && { text: 'news', tone: 'leader' }],
    captions: [
      [
        'Ben has withdrawn the last $100, but n1 cannot know that. Ann is asking n1 for the balance.',
        (s) => paid(s).join() === 'Ben' && stored(s.n1) === 'bank' && s.n1.isCutOff,
      ],
      ...captions,
    ],
    // The reader has not met leaders yet.
    draw: (state, ...rest) =>
      drawSides(
        {
          ...state,
          nodes: state.nodes.map((node) => ({ ...node, role: node.role === 'crashed' ? node.role : '' })),
        },
        ...rest,
      ),
  });
}

export const PARTITION = story({
  height: 234,
  choices: [
    decision(
      'n1 answers',
      partitioned('eventual', at('4s', 'propose read on n1') + at('5s', 'put x Ann on n1')),
      [
        ['n1 answers from its own replica: $100. That is stale.', (s) => annsRead(s)?.value === 'bank'],
        ['So Ann withdraws the same $100, and n1 pays her.', (s) => paid(s).join() === 'Ben,Ann'],
        ['The partition heals, and the replicas exchange their news.', ({ n1 }) => !n1.isCutOff],
        [
          'The bank has paid $200 out of $100, and remembers only Ann’s withdrawal.',
          (s) => paid(s).length === 2 && s.nodes.every((node) => stored(node) === 'Ann'),
        ],
      ],
    ),
    decision('n1 refuses', partitioned('raft', at('4s', 'get x on n1')), [
      [
        'n1 wants to check with the others first, but cannot reach them.',
        (s) => s.t >= 4000 * MS && s.n1.isCutOff,
      ],
      [
        'n1 gives up. Ann gets an error from a node that is working perfectly well.',
        (s) => annsRead(s)?.isRefused,
      ],
      [
        'The partition heals, and n1 learns of Ben’s withdrawal. The $100 was paid only once.',
        (s) => paid(s).length === 1 && s.nodes.every((node) => stored(node) === 'Ben'),
      ],
    ]),
  ],
});
