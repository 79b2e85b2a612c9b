// @ts-check
/** Figures about Ann's transfer to Bob, with each way to commit it. Plans have times in milliseconds. */

import { Ladder, withoutSilence } from '../transfer/ladder.js';
import {
  WHO,
  hasCoordinator,
  messageName,
  messagesOf,
  outcomeOf,
  record,
  replicationOf,
  spansOf,
  transferAddress,
  withoutRetries,
} from '../transfer/recording.js';
import { MS } from './simulation.js';
import { messageFaults, narrate, narrateChanges, story } from './story.js';

/**
 * @typedef {import('../transfer/recording.js').Fault} Fault
 * @typedef {import('../transfer/recording.js').Event} Event
 * @typedef {object} Plan
 * @property {string} protocol
 * @property {Fault[]} [faults]
 * @property {boolean} [refused] true if the account to credit does not exist
 * @property {number} opens
 * @property {number} ends
 * @typedef {object} State
 * @property {number} a Ann's balance
 * @property {number} b Bob's balance
 * @property {string[]} locked the banks that hold a lock
 * @property {boolean} isOver true at the end of the recording
 * @property {(who:string, what:string) => boolean} did true if a machine has sent such a message, or had an
 *   event of that kind. `who` may be the beginning of a name: `c` is any coordinator
 * @typedef {import('./story.js').Captions<State>} Captions
 */

const HEIGHT = 250;
/** @type {Fault} */ const CRASH = { at: 88 * MS, kind: 'crash', whom: 'c' };
/** @type {Fault} */ const RESTART = { at: 400 * MS, kind: 'start', whom: 'c' };
/** @type {Fault} */ const CUT = { at: 110 * MS, kind: 'cut', whom: 'b2' };

/** Time for which a variation runs after its last fault, so that all timeouts have their effect. */
const AFTER_NS = 1600 * MS;
/** Until this time, the axis of a variation is always the same, so that a fault follows the slider. */
const STEADY_NS = 180 * MS;
/** Width of the rest of that axis, as a share of its steady part. */
const REST = 0.7;
/** A coordinator forgets a transfer once all banks have committed, and then presumes that it was aborted. */
const LATE_ABORT = ' The “abort” only answers a late message, and undoes nothing.';

/**
 * Returns a slider that moves the first fault of a figure.
 * @param {string} invite @param {string} what @param {Fault} fault @returns {import('./moment.js').Moment}
 */
function moving(invite, what, { at }) {
  const start = at / MS;
  return { invite, says: (ms) => `${what} at ${ms} ms`, min: start - 80, max: start + 60, step: 4, start };
}
const CRASHING = moving('Drag to crash it at any moment', 'The coordinator crashes', CRASH);

/** @param {State} state */
const isPaid = ({ a, b, locked }) => a === 0 && b === 200 && !locked.length;
/** @param {State} state */
const isUnchanged = ({ a, b, locked }) => a === 100 && b === 100 && !locked.length;
/** @param {State} state */
const isMissing = ({ a, b, locked }) => a + b === 100 && !locked.length;
/** @param {State} state */
const areLocked = ({ locked }) => locked.length === 2;

/** @type {Captions[0]} */
const DEBITED = ['Bank 1 has taken $100 out of Ann’s account. The credit is next.', isMissing];
/** @type {Captions[0]} */
const IN_DOUBT = [
  'Both banks have voted yes and locked their accounts. They are waiting to hear from the coordinator.',
  (s) => areLocked(s) && s.did('b1', 'Yes') && s.did('b2', 'Yes'),
];
/** @type {Captions} */
const BLOCKED = [
  [
    'The coordinator crashes before anyone has heard a decision.',
    (s) => s.did('c', 'crash') && !s.did('c', 'Commit'),
  ],
  [
    'The banks ask the coordinator and each other, but nobody who answers knows the decision.',
    (s) => s.did('b', 'Ask') && areLocked(s),
  ],
];
/** @type {Captions[0]} */
const STILL_BLOCKED = [
  'Neither bank may decide alone, so both accounts stay locked.',
  (s) => s.isOver && areLocked(s),
];

export const NO_PROTOCOL = story({
  height: HEIGHT,
  question: {
    ask: 'If bank 2 refuses, where is the $100?',
    right: 'nowhere',
    replies: {
      'with Ann': 'after a refusal, nobody undoes her debit.',
      'with Bob': 'he gets it only if bank 2 accepts.',
      nowhere: 'a refusal leaves the debit without its credit.',
    },
  },
  choices: [
    transfer('Bank 2 refuses', { protocol: 'none', refused: true, opens: 84, ends: 170 }, [
      DEBITED,
      [
        'The credit goes out, but bank 2 refuses it.',
        (s) => s.did('c', 'Act') && s.did('b1', 'Acted') && isMissing(s),
      ],
      [
        'Nobody tells bank 1 to undo the debit. Ann’s $100 is gone.',
        (s) => s.isOver && isMissing(s) && s.did('b2', 'Failed'),
      ],
    ]),
    transfer('Bank 2 accepts', { protocol: 'none', opens: 84, ends: 170 }, [
      DEBITED,
      ['The credit goes out. Until it arrives, the money is in neither account.', isMissing],
      ['Bank 2 credits Bob.', isPaid],
      ['The total is right again, but only because nothing went wrong.', (s) => s.isOver && isPaid(s)],
    ]),
  ],
});

/** @type {Captions[0]} */
const PREPARING = [
  'The coordinator asks both banks to prepare. No money has moved.',
  (s) => s.did('c', 'Prepare') && s.a + s.b === 200,
];

export const TWO_PHASE_COMMIT = story({
  height: HEIGHT,
  choices: [
    transfer('Bank 2 votes yes', { protocol: '2pc', opens: 45, ends: 170 }, [
      PREPARING,
      ['Each bank locks its account, saves its part, and votes yes.', areLocked],
      [
        'All votes are yes, so the coordinator saves the decision to commit, and announces it.',
        (s) => s.did('c', 'Commit'),
      ],
      [
        'Both banks commit and unlock. No reader ever saw a total other than $200.',
        (s) => s.isOver && isPaid(s),
      ],
    ]),
    transfer('Bank 2 votes no', { protocol: '2pc', refused: true, opens: 45, ends: 170 }, [
      PREPARING,
      [
        'Bank 1 locks Ann’s account and votes yes. Bank 2 votes no.',
        (s) => s.did('b2', 'No') && s.locked.join() === 'b1',
      ],
      ['One no is enough. The coordinator tells bank 1 to abort.', (s) => s.did('c', 'Abort')],
      ['Bank 1 had only prepared the debit, so Ann still has her $100.', (s) => s.isOver && isUnchanged(s)],
    ]),
  ],
});

export const BLOCKING = story({
  height: HEIGHT,
  moment: CRASHING,
  question: {
    ask: 'What can the banks do without it?',
    right: 'only wait',
    replies: {
      commit: 'the coordinator may have decided to abort.',
      abort: 'the coordinator may have decided to commit.',
      'only wait': 'a bank that has voted yes may not decide alone.',
    },
  },
  choices: [
    transfer('Crash it', { protocol: '2pc', faults: [CRASH], opens: 85, ends: 800 }, [
      IN_DOUBT,
      ...BLOCKED,
      STILL_BLOCKED,
    ]),
    transfer('Crash and restart it', { protocol: '2pc', faults: [CRASH, RESTART], opens: 85, ends: 600 }, [
      IN_DOUBT,
      ...BLOCKED,
      [
        'The coordinator restarts. It finds no decision on its disk, so its answer is to abort.',
        (s) => s.did('c', 'start') && !s.did('c', 'Commit'),
      ],
      ['Only now can the banks unlock. No money has moved.', (s) => s.isOver && isUnchanged(s)],
    ]),
  ],
});

export const THREE_PHASE_COMMIT = story({
  height: HEIGHT,
  moment: CRASHING,
  choices: [
    transfer('Crash the coordinator', { protocol: '3pc', faults: [CRASH], opens: 85, ends: 950 }, [
      IN_DOUBT,
      [
        'The coordinator crashes, but its pre-commit is already on the way.',
        (s) => s.did('c', 'PreCommit') && s.did('c', 'crash'),
      ],
      [
        'After a timeout, bank 1 takes over and asks bank 2 how far it has got.',
        (s) => s.did('b1', 'StateAsk'),
      ],
      [
        'Pre-commit proves that all votes were yes. Bank 1 makes sure that bank 2 has it, and commits.',
        (s) => s.did('b1', 'PreCommit'),
      ],
      [
        'Bob is paid, and nobody had to wait for the coordinator.',
        (s) => s.isOver && isPaid(s) && !s.did('c', 'start'),
      ],
    ]),
  ],
});

export const SPLIT_DECISION = story({
  height: HEIGHT,
  moment: moving('Drag to cut it off at any moment', 'Bank 2 is cut off', CUT),
  question: {
    ask: 'Under 3PC, what will bank 2 do?',
    right: 'abort',
    replies: {
      wait: 'that is 2PC. Under 3PC, a bank that is alone decides.',
      commit: 'under 3PC, it commits only if it has seen pre-commit.',
      abort: 'under 3PC, a lone bank without pre-commit aborts.',
    },
  },
  choices: [
    transfer('Cut it off under 3PC', { protocol: '3pc', faults: [CUT], opens: 84, ends: 1600 }, [
      IN_DOUBT,
      [
        'Bank 2 is cut off, so only bank 1 receives the pre-commit.',
        (s) => s.did('b2', 'cut') && !s.did('b2', 'PreCommitted'),
      ],
      ['The coordinator takes bank 2 for dead, and tells bank 1 to commit.', (s) => s.did('c', 'Commit')],
      [
        'Bank 2 takes the others for dead. It has seen no pre-commit, so it aborts.',
        (s) => s.did('b2', 'StateAsk'),
      ],
      ['Bank 1 has committed and bank 2 has aborted. Ann’s $100 is gone.', (s) => s.isOver && isMissing(s)],
    ]),
    transfer('Under 2PC', { protocol: '2pc', faults: [CUT], opens: 84, ends: 380 }, [
      IN_DOUBT,
      [
        'Bank 2 is cut off, so only bank 1 hears the decision to commit.',
        (s) => s.did('b2', 'cut') && s.did('c', 'Commit'),
      ],
      [
        'Bank 2 keeps its lock and keeps asking. That is slow, but no reader sees a wrong total.',
        (s) => s.isOver && s.locked.join() === 'b2',
      ],
    ]),
  ],
});

export const SAGA = story({
  height: HEIGHT,
  choices: [
    transfer('Bank 2 refuses', { protocol: 'saga', refused: true, opens: 94, ends: 260 }, [
      DEBITED,
      ['Bank 2 refuses the credit. Meanwhile, anyone can see that $100 is missing.', isMissing],
      ['The coordinator runs the compensation of the debit: a refund.', (s) => s.did('c', 'Compensate')],
      ['Ann has her $100 back, and no account was ever locked.', (s) => s.isOver && isUnchanged(s)],
    ]),
  ],
});

/** @type {Captions[0]} */
const ONE_REQUEST = [
  'The debit and the credit go to bank 1 in a single request.',
  (s) => s.did('c', 'OnePhase'),
];

export const AVOIDANCE = story({
  height: 200,
  choices: [
    transfer('Pay Bob at this bank', { protocol: 'avoid', opens: 45, ends: 100 }, [
      ONE_REQUEST,
      ['One log entry changes both balances.', isPaid],
      [
        'There was no coordinator, no lock, and no moment at which money was missing.',
        (s) => s.isOver && isPaid(s),
      ],
    ]),
    transfer('Pay Carol at another', { protocol: 'avoid', refused: true, opens: 45, ends: 100 }, [
      ONE_REQUEST,
      [
        'Carol has no account at bank 1, and its log cannot change another bank’s.',
        (s) => s.did('b1', 'Finished'),
      ],
      [
        'It refuses the whole transfer. No money is lost, but none can leave the bank.',
        (s) => s.isOver && isUnchanged(s),
      ],
    ]),
  ],
});

export const REPLICATED_COORDINATOR = story({
  height: 310,
  choices: [
    transfer('Crash its leader', { protocol: '2pc-replicated', faults: [CRASH], opens: 85, ends: 600 }, [
      IN_DOUBT,
      [
        'The leader crashes, just after sending its decision to the other two nodes.',
        (s) => s.did('c', 'logs') && s.did('c', 'crash') && areLocked(s),
      ],
      [
        'They elect a new leader, which finds the decision in its log.',
        (s) => s.did('c', 'Vote') && areLocked(s),
      ],
      ['The new leader announces the decision.', (s) => s.did('c', 'leads') && s.did('c', 'Commit')],
      [
        'Bob is paid, although the crashed machine never came back.',
        (s) => s.isOver && isPaid(s) && !s.did('c', 'start'),
      ],
    ]),
    transfer('Crash a single coordinator', { protocol: '2pc', faults: [CRASH], opens: 85, ends: 600 }, [
      IN_DOUBT,
      ...BLOCKED,
      STILL_BLOCKED,
    ]),
  ],
});

/**
 * @param {string} label @param {Plan} plan @param {Captions} captions
 * @returns {import('./story.js').Choice}
 */
function transfer(label, plan, captions) {
  const { protocol, refused = false, opens } = plan;
  const load = async (/** @type {import('./story.js').Changes=} */ changes) => {
    const faults = changes ? changed(plan.faults ?? [], changes) : (plan.faults ?? []);
    const until = changes ? Math.max(0, ...faults.map(({ at }) => at)) + AFTER_NS : plan.ends * MS;
    const { recordings } = await record({ faults, refused, until, only: protocol });
    const [{ recording }] = recordings;
    // With three coordinators, retries and the banks' questions would hide everything else.
    if (protocol === '2pc-replicated' && !changes) recording.events = recording.events.filter(isEssential);

    const events = [...recording.events, ...replicationOf(recording)];
    const spans = spansOf(recording, until);
    /** @param {number} t @returns {State} */
    const stateAt = (t) => ({
      ...spans[spans.findLastIndex((span) => span.t <= t)],
      isOver: t === until,
      did: (who, what) =>
        events.some(
          (e) => e.t <= t && e.who.startsWith(who) && (e.kind === 'send' ? e.what : e.kind) === what,
        ),
    });

    const isCrowded = changes || protocol === '3pc';
    const sent = messagesOf(recording).filter(
      ({ name }) => protocol !== '2pc-replicated' || name !== 'decision?',
    );
    const messages = isCrowded ? withoutRetries(sent) : sent;
    const knots = changes ? steadyKnots(messages, until) : withoutSilence(messages, until);
    /** @type {Ladder|undefined} */ let ladder;
    /** @type {import('./story.js').Run['draw']} */
    const draw = (t, { width, height }, inject) => {
      if (ladder?.layout.width !== width)
        ladder = new Ladder(recording, { width, height, knots, messages, inject });
      ladder.moveTo(t);
      return ladder.box;
    };

    const outcome = outcomeOf(recording, until);
    const kind = outcome.kind === 'good' && !isPaid(stateAt(until)) ? 'none' : outcome.kind;
    const hasLateAbort = isPaid(stateAt(until)) && messages.some(({ name }) => name === 'abort');
    const all = [...[...events, ...spans].map((one) => one.t), ...messages.map((one) => one.at), until];
    const times = all.filter((t) => t <= until);
    const told = changes
      ? narrateChanges(times, changes, { kind, says: outcome.says + (hasLateAbort ? LATE_ABORT : '') })
      : narrate([opens * MS, ...times.filter((t) => t >= opens * MS)], stateAt, captions);
    const faultsAt = (/** @type {number} */ t) => [
      ...machineFaults(recording, faults, t),
      ...faultsOnMessages(recording, messages, t),
    ];
    return { ...told, draw, faultsAt, lab: transferAddress(faults, refused, protocol), inLab: outcome.says };
  };
  return { label, load };
}

/** Returns the faults of a variation. @param {Fault[]} told @param {import('./story.js').Changes} changes */
function changed(told, { faults, moment, isChosen }) {
  const moved = told.map((fault, i) => (i || moment === undefined ? fault : { ...fault, at: moment * MS }));
  return [...(isChosen ? moved : []), ...faults.map(({ action }) => /** @type {Fault} */ (action))];
}

/**
 * Returns the faults of machines that the reader can add to others.
 * @param {import('../transfer/recording.js').Recording} recording @param {Fault[]} others @param {number} t
 * @returns {import('./story.js').Fault[]}
 */
function machineFaults(recording, others, t) {
  const at = Math.ceil(t / MS) * MS;
  const latest = (/** @type {(fault:Fault) => boolean} */ is) =>
    others.toSorted((a, b) => a.at - b.at).findLast((fault) => fault.at <= t && is(fault))?.kind;
  const banks = recording.machines.filter(([, part]) => part === 'bank').map(([id]) => id);
  return /** @type {(keyof typeof WHO)[]} */ (['c', ...banks]).flatMap((whom) => {
    const name = whom !== 'c' || hasCoordinator(recording) ? WHO[whom] : 'the client';
    const isDown = latest((one) => one.whom === whom && /crash|start/.test(one.kind)) === 'crash';
    const isCut = latest((one) => one.kind === 'heal' || (one.whom === whom && one.kind === 'cut')) === 'cut';
    return [
      isDown ? ['start', `Restart ${name}`] : ['crash', `Crash ${name}`],
      isCut ? ['heal', 'Heal the network'] : ['cut', `Cut ${name} off`],
    ].map(([kind, label]) => ({ t: at, target: whom, label, action: { at, kind, whom } }));
  });
}

/**
 * Returns the faults of the messages that were sent by `t`, the latest first.
 * @param {import('../transfer/recording.js').Recording} recording
 * @param {import('../transfer/recording.js').Message[]} messages @param {number} t
 */
function faultsOnMessages(recording, messages, t) {
  const intact = messages.filter((one) => one.t <= t && !one.isLost);
  return intact.reverse().flatMap((one) => {
    // An address has whole milliseconds.
    const at = Math.ceil(one.t / MS) * MS;
    const actionOf = (/** @type {string} */ kind) => ({
      at,
      kind,
      whom: one.id,
      protocol: recording.protocol,
    });
    const both = messageFaults(at, one.id, messageName(recording, one), actionOf);
    // A second delay would outlast the run.
    return both.filter(({ action }) => action.kind !== one.fault);
  });
}

/** @param {import('../transfer/recording.js').Message[]} messages @param {number} until */
function steadyKnots(messages, until) {
  const knots = withoutSilence([{ t: 0, at: STEADY_NS, name: '' }, ...messages], until);
  const scale = (REST * STEADY_NS) / (knots[knots.length - 1][1] - STEADY_NS);
  return knots.map(([t, x]) => [t, t > STEADY_NS ? STEADY_NS + (x - STEADY_NS) * scale : x]);
}

/** @param {Event} e @param {number} at @param {Event[]} all */
function isEssential(e, at, all) {
  if (e.kind !== 'send' || e.what === 'AppendEntries') return true;
  const first = all.findIndex((one) => one.what === e.what && one.who === e.who && one.to === e.to);
  return e.what !== 'Ask' && at === first;
}
