// @ts-check
/** Figures about Raft: its elections, its log, and the rules that keep the log safe. */

import {
  THREE_NODES,
  TIMEOUTS_ONLY,
  powerCut,
  silentCrash,
  threeNodes,
  withProtocol,
} from '../data/script.js';
import { LOGS_HEIGHT, TRIANGLE, logs, network } from './network.js';
import { fateOf, whoLeads } from './outcomes.js';
import { MISSED_DEPOSIT, WITHOUT_PRE_VOTE } from './protocols.js';
import { canvas } from './signs.js';
import {
  MS,
  at,
  choice,
  entries,
  entry,
  heartbeats,
  isDone,
  leads,
  sent,
  votes,
  yesOrNo,
} from './simulation.js';
import { story } from './story.js';
import { timeline } from './timeline.js';

/**
 * @typedef {import('./simulation.js').State} State
 * @typedef {import('./simulation.js').Member} Member
 * @typedef {import('./simulation.js').Plan} Plan
 * @typedef {import('./story.js').Captions<State>} Captions
 */

/** @param {Member} node */
const isDown = (node) => node.role === 'crashed';

export const ELECTION = story({
  height: 216,
  question: {
    ask: 'How many votes will the next leader have?',
    right: 'two',
    replies: {
      one: 'its own vote is no majority of three.',
      two: 'its own and the other survivor’s are a majority.',
      three: 'the crashed leader cannot vote, and need not.',
    },
  },
  choices: [
    choice('Crash the leader', {
      script: TIMEOUTS_ONLY + at('1836ms', ...silentCrash('n1')),
      opensMs: 1835,
      labels: [votes, heartbeats],
      outcome: whoLeads,
      captions: [
        [
          'n1 leads term 1. Its heartbeats keep the others’ timeouts from running out.',
          ({ n1 }) => leads(n1),
        ],
        [
          'n1 has crashed. Without heartbeats, the rings run down.',
          ({ n1, n2 }) => isDown(n1) && n2.term === 1,
        ],
        [
          'n2’s timeout runs out first. It starts term 2, votes for itself, and asks for votes.',
          ({ n2 }) => n2.role === 'candidate' && n2.term === 2,
        ],
        ['n3 has not voted in term 2 yet, so it votes for n2.', (s) => sent(s, 'n3', 'Yes')],
        ['Two votes out of three are a majority. n2 leads term 2.', ({ n2 }) => leads(n2) && n2.term === 2],
      ],
      draw: network({
        places: TRIANGLE,
        hasTimers: true,
        inside: (node) => (isDown(node) ? undefined : `term ${node.term}`),
        note: (node) => node.role,
      }),
    }),
  ],
});

const BOTH_TIME_OUT = ['timeout n2', 'timeout n3'];
/** With this seed, the random timeouts of the next term are far enough apart. */
const SPLIT_VOTE = `${threeNodes('raft').replace('seed 2', 'seed 10')}detect 10s
${at('1.2s', 'latency 70ms') + at('1.3s', ...silentCrash('n1')) + at('1.66s', ...BOTH_TIME_OUT)}`;

const LOST = { text: '✗ lost', tone: 'violation' };

/** Draws each node's waits and candidacies, and the votes between them. @type {Plan['draw']} */
function drawVotes({ t, messages: all, nodes: [, ...nodes] }, size) {
  const from = 1500 * MS;
  const messages = all.filter((one) => one.from !== 'n1' && one.to !== 'n1');
  const outwards = (/** @type {string} */ id) => (id === 'n2' ? -28 : 28);
  const requests = messages.filter((one) => one.text === 'Vote for me');

  const bars = ['n2', 'n3'].flatMap((lane) => {
    const starts = requests.filter((one) => one.from === lane).map((one) => one.t);
    return [from, ...starts].map((start, i) => ({
      lane,
      from: start,
      to: starts[i] ?? Infinity,
      text: starts[i] && !size.isNarrow ? 'timeout' : '',
      tone: 'muted',
    }));
  });
  const candidacies = requests.map((one) => {
    return {
      lane: one.from,
      t: one.t,
      text: `term ${one.term}`,
      tone: 'candidate',
      down: outwards(one.from),
    };
  });
  const answers = messages
    .filter((one) => !requests.includes(one) || one.isLost)
    .map(({ id, to, end, text, tone, isLost }) => ({
      id,
      lane: to,
      t: end,
      ...(isLost ? LOST : { text, tone }),
    }));
  const roles = nodes
    .filter((node) => leads(node) || isDown(node))
    .map(({ id, role }) => ({ lane: id, t, text: role, tone: role, down: -outwards(id) }));
  const arrows = messages.map((one) => ({ ...one, text: '', sent: one.t, arrives: one.end }));

  const plan = {
    lanes: { n2: 42, n3: 142 },
    from,
    to: Math.max(3050 * MS, t),
    bars,
    arrows,
    marks: [...candidacies, ...answers, ...roles],
  };
  return canvas(size, timeline(plan, t, size.width));
}

/** True if both nodes have refused each other in a term. @param {State} state @param {number} term */
function hasSplit({ t, messages, n2, n3 }, term) {
  const refusals = messages.filter((one) => one.text === 'No' && one.end <= t);
  return refusals.length === 2 * (term - 1) && !leads(n2) && !leads(n3);
}

/** @param {string} label @param {string} lines @param {Captions} captions */
function timeouts(label, lines, captions) {
  return choice(label, {
    script: SPLIT_VOTE + lines,
    opensMs: 1879,
    labels: [votes],
    outcome: whoLeads,
    captions: [
      [
        'Both timeouts ran out together. Each node has voted for itself, and asks the other for its vote.',
        (s) => sent(s, 'n2', 'Vote for me')?.t === sent(s, 'n3', 'Vote for me')?.t && s.n2.term === 2,
      ],
      ['Both refuse, so nobody wins term 2. They wait for their next timeouts.', (s) => sent(s, 'n2', 'No')],
      ...captions,
    ],
    draw: drawVotes,
  });
}

export const SPLIT_VOTES = story({
  height: 184,
  choices: [
    timeouts('Equal timeouts', at('2.16s', ...BOTH_TIME_OUT) + at('2.66s', ...BOTH_TIME_OUT), [
      [
        'They wait equally long, so term 3 splits in the same way.',
        (s) => s.n2.term >= 3 && !sent(s, 'n2', 'Yes') && !sent(s, 'n3', 'Yes'),
      ],
      ['So does term 4, and so would every term after it.', (s) => hasSplit(s, 4)],
    ]),
    timeouts('Random timeouts', '', [
      [
        'This time one timeout is shorter, so only one node asks for votes in term 3.',
        (s) => s.messages.filter((one) => one.text === 'Vote for me').length === 3,
      ],
      [
        'The other one still has its vote to give. The cluster has a leader again.',
        (s) => s.nodes.some(leads),
      ],
    ]),
  ],
});

/** Labels the acknowledgements of Ann's salary. @type {import('./simulation.js').Labeller} */
function acknowledgements({ detail }) {
  return /matched up to 3/.test(detail) && { text: 'Got it', tone: 'committed' };
}

/** @param {State} state @param {string} value @param {string} wanted state of the entries */
const holders = ({ nodes }, value, wanted) => nodes.filter((node) => entry(node, value)?.state === wanted);

export const REPLICATION = story({
  height: LOGS_HEIGHT,
  question: {
    ask: 'On how many disks is it when Ann hears “done”?',
    right: 'two',
    replies: {
      one: 'a single copy could die with its node.',
      two: 'a majority is enough.',
      three: 'nobody waits for n3’s slow disk.',
    },
  },
  moment: {
    invite: 'Drag to crash n1 at any moment',
    says: (ms) => `n1 crashes ${Math.abs(ms)} ms ${ms < 0 ? 'before' : 'after'} the write`,
    min: -10,
    max: 170,
    step: 10,
    start: -10,
  },
  choices: [
    choice('Let it arrive', {
      script: THREE_NODES + at('1.1s', 'disk n3 stall 1s') + at('1.16s', 'put Ann $500 on n1'),
      linesAt: (ms) => at(`${1160 + ms}ms`, ...powerCut('n1')),
      outcome: fateOf('$500'),
      opensMs: 1145,
      tripMs: 30,
      labels: [
        entries,
        (e, sender) => e.t < 1250 * MS && acknowledgements(e, sender),
        (e) => /no entries, commit 3/.test(e.detail) && { text: '3 is final', tone: 'committed' },
      ],
      captions: [
        [
          'All three logs say that Ann has $100. Her salary is about to reach n1.',
          (s) => holders(s, '$100', 'committed').length === 3,
        ],
        ['n1 appends $500 to its log, and sends the entry to the followers.', ({ n1 }) => entry(n1, '$500')],
        [
          'n2 saves the entry and acknowledges it. n3’s disk is slow, so it has nothing to say yet.',
          (s) => sent(s, 'n2', 'Got it') && entry(s.n3, '$500')?.state === 'memory',
        ],
        [
          'Two disks out of three are a majority. n1 commits the entry and tells Ann “done”.',
          (s) => entry(s.n1, '$500')?.state === 'committed' && !sent(s, 'n3', 'Got it'),
        ],
        [
          'A follower learns of the commit from the leader’s next message. Nobody waited for n3.',
          (s) => entry(s.n2, '$500')?.state === 'committed' && isDone(s, '$500') && !sent(s, 'n3', 'Got it'),
        ],
      ],
      draw: logs({ columns: 3, clients: { n1: 'Ann' } }),
    }),
  ],
});

const POWER_FAILURE = `${THREE_NODES}at 1s disk n2 stall 1s
at 1s disk n3 stall 1s
at 1s disk all lose-unsynced
at 1.05s put Ann $500 on n1
at 1.4s crash all
at 1.5s restart n2
at 1.5s restart n3
`;

/**
 * @param {string} label
 * @param {string} protocol
 * @param {Captions[0]} reaction
 * @param {Captions[0]} result
 */
function powerFailure(label, protocol, reaction, result) {
  return choice(label, {
    script: withProtocol(POWER_FAILURE, protocol),
    outcome: fateOf('$500'),
    opensMs: 1085,
    tripMs: 30,
    labels: [entries, (e, sender) => e.t < 1120 * MS && acknowledgements(e, sender)],
    captions: [
      ['Ann’s salary is on its way to the followers, whose disks are slow.', (s) => sent(s, 'n1', '$500')],
      reaction,
      [
        'The power fails. Whatever was only in memory is gone.',
        (s) =>
          !entry(s.n2, '$500') &&
          !entry(s.n3, '$500') &&
          isDown(s.n1) &&
          holders(s, '$100', 'committed').length === 3,
      ],
      result,
    ],
    draw: logs({ columns: 3, clients: { n1: 'Ann' } }),
  });
}

/** @param {State} state */
const hasLeaderWithoutSalary = ({ nodes }) => nodes.some((node) => leads(node) && !entry(node, '$500'));

export const SYNC = story({
  height: LOGS_HEIGHT,
  choices: [
    powerFailure(
      'Acknowledge at once',
      'raft/acknowledged_before_sync',
      [
        'The followers acknowledge from memory. That is enough for n1 to tell Ann “done”.',
        (s) => sent(s, 'n2', 'Got it'),
      ],
      [
        'n2 and n3 restart and carry on without the salary, although Ann was told “done”.',
        (s) => hasLeaderWithoutSalary(s) && isDone(s, '$500'),
      ],
    ),
    powerFailure(
      'Save first',
      'raft',
      [
        'The followers wait for their disks, so n1 and Ann wait too.',
        (s) => holders(s, '$500', 'memory').length === 2 && !isDone(s, '$500'),
      ],
      [
        'n2 and n3 carry on without the salary, but nobody has promised Ann anything.',
        (s) => hasLeaderWithoutSalary(s) && !isDone(s, '$500'),
      ],
    ),
  ],
});

/** The slow clock keeps n1 from stepping down by itself, which the paper's leader never does. */
const OLD_LEADER = `${THREE_NODES}at 1.3s isolate n1
at 1.3s clock n1 rate 0.1
at 1.4s put Ann $900 on n1
at 2.4s put Ann $200 on n2
at 2.9s heal
`;

export const DEPOSED_LEADER = story({
  height: LOGS_HEIGHT,
  question: {
    ask: 'What becomes of the $900 entry?',
    right: 'It is overwritten',
    replies: {
      'It spreads': 'the others reject a leader of an older term.',
      'It is overwritten': 'it was never committed, so the new leader’s log wins.',
    },
  },
  choices: [
    choice('Heal the network', {
      script: OLD_LEADER,
      outcome: fateOf('$900'),
      opensMs: 2899,
      tripMs: 30,
      labels: [(e, sender) => sender.id === 'n2' && entries(e, sender)],
      captions: [
        [
          'n1 still thinks that it leads, and Ann is waiting. The others have committed Ben’s $200.',
          (s) => leads(s.n1) && leads(s.n2) && isDone(s, '$200') && !isDone(s, '$900'),
        ],
        [
          'The logs of n1 and n2 agree up to entry 2, so n2 sends everything after that.',
          ({ n1, n2 }) =>
            !n1.isCutOff && n1.log[1].term === n2.log[1].term && n1.log[2].term !== n2.log[2].term,
        ],
        [
          'n1 sees the newer term, steps down, and overwrites the $900. Ann was never told “done”.',
          (s) => !leads(s.n1) && !entry(s.n1, '$900') && entry(s.n1, '$200') && !isDone(s, '$900'),
        ],
      ],
      draw: logs({ columns: 4, clients: { n1: 'Ann', n2: 'Ben' } }),
    }),
  ],
});

/** @type {Captions[0]} */
const N2_LAGS = [
  'Ann’s deposit is committed on n1 and n3. n2 has lost touch with n1, and has missed it.',
  (s) => holders(s, '$100', 'committed').length === 2 && !entry(s.n2, '$100') && s.n2.role === 'follower',
];

export const RESTRICTION = story({
  height: LOGS_HEIGHT,
  question: {
    ask: 'n2 asks for votes first. Who wins?',
    right: 'n3',
    replies: {
      n2: 'asking first does not help a node whose log is behind.',
      n3: 'it refuses n2, whose log is behind, and then stands itself.',
      nobody: 'n2 is refused, but it can still vote for n3.',
    },
  },
  choices: [
    choice('Crash the leader', {
      script: MISSED_DEPOSIT + WITHOUT_PRE_VOTE,
      opensMs: 2099,
      labels: [votes, entries],
      outcome: fateOf('$100'),
      captions: [
        N2_LAGS,
        [
          'n1 crashes, so one of the other two has to take over.',
          ({ n1, n2 }) => isDown(n1) && n2.term === 1,
        ],
        ['n2 is the first to ask for votes.', ({ n2 }) => n2.role === 'candidate'],
        [
          'n3 refuses, because n2’s log is behind its own.',
          (s) => sent(s, 'n3', 'No') && !entry(s.n2, '$100'),
        ],
        ['Then n3 asks. Its log is not behind, so n2 votes for it.', (s) => sent(s, 'n3', 'Vote for me')],
        [
          'n3 leads, and brings n2 up to date. The deposit is safe.',
          ({ n2, n3 }) => leads(n3) && entry(n2, '$100'),
        ],
      ],
      draw: logs({ columns: 3 }),
    }),
  ],
});

/** Figure 8 of the Raft paper, with three nodes. The slow clock keeps n3 from starting an election. */
const INHERITED_ENTRY = `${threeNodes('raft')}message-bytes 1
at 1s isolate n1
at 1.05s put Ann $500 on n1
at 1.1s crash n1
at 1.1s heal
at 1335ms isolate n2
at 1335ms clock n3 rate 0.2
at 1430ms crash n2
at 1430ms heal
at 1480ms restart n1
at 1630ms timeout n1
at 1750ms timeout n1
`;
/** n1 is cut off before its own entry leaves it, and n2 returns. */
const N2_RETURNS = `at 2137ms isolate n1
at 2232ms restart n2
at 2382ms timeout n2
at 2502ms timeout n2
`;

/** @param {string} label @param {string} script @param {Captions} captions */
function inherited(label, script, captions) {
  return choice(label, {
    script,
    outcome: fateOf('$500'),
    opensMs: 2125,
    labels: [entries, (e, sender) => e.t > 2200 * MS && votes(e, sender)],
    captions: [
      [
        `n1 leads term 3, and has copied its $500 from term 1 to a majority. The crashed n2 has an entry of
          term 2.`,
        (s) => s.n1.term === 3 && holders(s, '$500', 'disk').length === 2 && s.n2.log[1].term === 2,
      ],
      ...captions,
    ],
    draw: logs({ columns: 3 }),
  });
}

/** @param {State} state */
const isSalaryCommitted = ({ n1 }) => entry(n1, '$500')?.state === 'committed';

export const INHERITED_ENTRIES = story({
  height: LOGS_HEIGHT,
  choices: [
    inherited('Commit it now', withProtocol(INHERITED_ENTRY, 'raft/old_term_counted') + N2_RETURNS, [
      ['Two copies out of three: n1 declares the $500 committed.', isSalaryCommitted],
      [
        'n1 is cut off before its no-op arrives anywhere.',
        ({ n1, n3 }) => n1.isCutOff && n3.log.length === 2,
      ],
      [
        'n2 restarts. Its log ends in term 2 and n3’s in term 1, so n2 is not behind, and n3 votes for it.',
        ({ n2, n3 }) => !isDown(n2) && n2.log[1].term === 2 && n3.log.at(-1)?.term === 1,
      ],
      [
        'n2 overwrites the $500 on n3. A committed entry is lost.',
        (s) => isSalaryCommitted(s) && !entry(s.n3, '$500'),
      ],
    ]),
    inherited('Wait for the no-op', INHERITED_ENTRY + at('2240ms', 'isolate n1', 'restart n2'), [
      [
        'n1 does not commit yet. First it sends the no-op of its own term.',
        (s) => sent(s, 'n1', 'no-op') && !isSalaryCommitted(s),
      ],
      [
        'The no-op is on a majority. That commits it, and the $500 before it.',
        (s) => isSalaryCommitted(s) && s.n3.log.at(-1)?.term === 3,
      ],
      [
        'n1 is cut off, and n2 restarts. But n3’s log now ends in term 3, so n2 cannot win without the $500.',
        ({ n1, n2, n3 }) =>
          n1.isCutOff && !isDown(n2) && n3.log[2].term > n2.log[1].term && entry(n3, '$500'),
      ],
    ]),
  ],
});

/** @type {import('./simulation.js').Labeller} */
function preVotes({ name, detail }) {
  if (name === 'RequestPreVote') return { text: 'Could I win?', tone: 'candidate' };
  if (name === 'FetchLog') return { text: 'Send yours', tone: 'muted' };
  return (name === 'PreVote' || name === 'LogAhead') && yesOrNo(detail);
}

export const PRE_VOTE = story({
  height: LOGS_HEIGHT,
  playsItself: true,
  choices: [
    choice('Crash the leader', {
      script: MISSED_DEPOSIT,
      opensMs: 2099,
      labels: [preVotes, votes, entries],
      outcome: fateOf('$100'),
      captions: [
        N2_LAGS,
        [
          'n1 crashes. n2 asks whether it could win, without starting a new term.',
          ({ n1, n2 }) => isDown(n1) && n2.term === 1,
        ],
        [
          'n3 says no, because its log is ahead. So n2 fetches what it lacks.',
          (s) => sent(s, 'n3', 'No') && s.n2.term === 1,
        ],
        [
          'Now n2 has the deposit. It asks again, and n3 says yes.',
          ({ n2 }) => entry(n2, '$100') && n2.term === 1,
        ],
        [
          'Only now does n2 start term 2 and ask for real votes.',
          ({ n2 }) => n2.role === 'candidate' && n2.term === 2,
        ],
        ['n2 leads, and the deposit is in its log.', ({ n2 }) => leads(n2) && entry(n2, '$100')],
      ],
      draw: logs({ columns: 3 }),
    }),
  ],
});
