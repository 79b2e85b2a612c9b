// @ts-check
/** The step on atomic commit: all or nothing across two independent systems. Times are in milliseconds. */

import { duration } from '../data/words.js';
import { Stepper } from '../drawings/stepper.js';
import { h } from '../shell/dom.js';
import { OMITTED, transfer } from './bank.js';
import { Costs } from './tables.js';
import { COMMIT_WAIT } from './timestamps.js';

/** @typedef {import('./course.js').Scene} Scene */
/** @typedef {import('./bank.js').Plan} Plan @typedef {import('./bank.js').Run} Run */

const CRASH = /** @type {const} */ ({ at: 88, kind: 'crash', whom: 'c' });
const RESTART = /** @type {const} */ ({ at: 400, kind: 'start', whom: 'c' });
const CUT = /** @type {const} */ ({ at: 110, kind: 'cut', whom: 'b2' });

/**
 * Returns the picture of a scene, its reason, and the check of its claims. Each choice has the end that its
 * reason describes.
 * @param {Plan} plan
 * @param {...{label:string, with?:Partial<Plan>, ends:RegExp, why:(run:Run) => string[]}} choices
 * @returns {Pick<Scene, 'picture'|'why'|'holds'>}
 */
function runs(plan, ...choices) {
  const buttons = choices.map((choice, i) => ({
    id: i ? 'other' : 'play',
    label: choice.label,
    load: async () => ({ ...(await transfer({ ...plan, ...choice.with })), choice }),
  }));
  return {
    picture: (box, callbacks) =>
      new Stepper(
        box,
        { choices: buttons, note: plan.isBrief && h('p', { class: 'omission-note' }, OMITTED) },
        callbacks,
      ),
    why: (run) => run.choice.why(run),
    holds: (run) => run.choice.ends.test(run.outcome.says),
  };
}

/** @type {Scene} */
const NO_PROTOCOL = {
  title: 'No protocol',
  text: `A client moves $100 in two steps: a **debit** of account A at bank 1, then a **credit** of account B
    at bank 2. The sum should stay $200.`,
  ask: 'The debit is done. Bank 2 refuses the credit. Where is the $100?',
  answers: ['Back at bank 1', 'At bank 2', 'Nowhere'],
  right: 2,
  shows: /is lost/,
  todo: 'Press “Send the credit”.',
  ...runs(
    { protocol: 'none', refused: true, pause: 85, end: 170 },
    {
      label: 'Send the credit',
      ends: /^\$100 is lost/,
      why: () => ['Bank 2 refuses its half. Nobody tells bank 1 to undo the debit, so the money is gone.'],
    },
  ),
};

/** @type {Scene} */
const TWO_PHASES = {
  title: 'Two-phase commit',
  text: `In **two-phase commit**, a **coordinator** first asks the banks to prepare the debit and the credit.
    A bank that votes yes locks its account, and waits for the decision.`,
  ask: 'Suppose that bank 1 votes yes, and bank 2 votes no. What happens to A?',
  answers: ['It keeps its $100', 'It is debited', 'It is debited, then refunded'],
  right: 0,
  shows: /no money moved.*A \$100/,
  todo: 'Choose the vote of bank 2. Try both.',
  ...runs(
    { protocol: '2pc', pause: 40, end: 170 },
    {
      label: 'Bank 2 votes yes',
      ends: /^Transferred/,
      why: ({ outcome }) => [
        'Both vote yes, so the coordinator decides to commit. After a single no, no balance would change.',
        `The accounts were locked for ${duration(outcome.locked)}. A reader who locks both never
          sees half of a transfer.`,
      ],
    },
    {
      label: 'Bank 2 votes no',
      with: { refused: true },
      ends: /no money moved/,
      why: () => ['One no is enough to abort. Bank 1 had only prepared the debit, and releases its lock.'],
    },
  ),
};

const IN_DOUBT = `Each bank is **in doubt**: the coordinator may have decided either way, and the other bank
  does not know either. So both **block** with their locks held.`;

/** @type {Scene} */
const BLOCKING = {
  title: 'The coordinator crashes',
  text: 'Both banks vote yes. Then the coordinator crashes, before anybody hears its decision.',
  ask: 'What can the banks do without it?',
  answers: ['Commit, both voted yes', 'Only wait', 'Abort, to be safe'],
  right: 1,
  shows: /Blocked/,
  todo: 'Crash the coordinator.',
  ...runs(
    { protocol: '2pc', faults: [CRASH], pause: 85, end: 800 },
    {
      label: 'Crash it',
      ends: /^Blocked: both banks/,
      why: () => [IN_DOUBT, 'The coordinator is a single point of failure.'],
    },
    {
      label: 'Crash and restart it',
      with: { faults: [CRASH, RESTART] },
      ends: /no money moved/,
      why: () => [
        IN_DOUBT,
        'The restarted coordinator finds no decision on its disk, so it answers “abort”.',
      ],
    },
  ),
};

/** @type {Scene} */
const THREE_PHASES = {
  title: 'Three-phase commit',
  text: `**Three-phase commit** adds a phase. Before anybody commits, “pre-commit” tells every bank that all
    have voted yes. The coordinator crashes at the same moment as before.`,
  ask: 'What do the banks do now?',
  answers: ['They finish without it', 'They wait for it'],
  right: 0,
  shows: /Transferred/,
  todo: 'Press “Crash the coordinator”.',
  ...runs(
    { protocol: '3pc', faults: [CRASH], pause: 85, end: 1000 },
    {
      label: 'Crash the coordinator',
      ends: /^Transferred/,
      why: () => [
        `After a timeout, one bank takes over and asks for the other’s state. They have pre-commit, so they
          commit.`,
        'If neither had it, nobody could have committed, and they would abort.',
      ],
    },
  ),
};

/** @type {Scene} */
const PARTITION = {
  title: 'A partition',
  text: `Three-phase commit takes silence for a crash. Now nobody crashes, but bank 2 is cut off after its
    vote.`,
  ask: 'Bank 1 gets pre-commit, and bank 2 does not. What does bank 2 do?',
  answers: ['It waits', 'It commits', 'It aborts'],
  right: 2,
  shows: /bank 2 aborted/,
  todo: 'Press “Cut bank 2 off”. Then compare with two phases.',
  ...runs(
    { protocol: '3pc', faults: [CUT], pause: 85, end: 2000 },
    {
      label: 'Cut bank 2 off',
      ends: /^Bank 1 committed, but bank 2 aborted/,
      why: () => [
        'Each side assumes that the other has crashed. Bank 1 commits, bank 2 aborts, and $100 is gone.',
        'Two-phase commit would block here, but stay atomic. That is why three-phase commit is hardly used.',
      ],
    },
    {
      label: 'The same with two phases',
      with: { protocol: '2pc', end: 380 },
      ends: /^Bank 1 has committed. Blocked: bank 2/,
      why: () => [
        `With three phases, bank 2 aborts alone. With two, it keeps its lock until it learns that bank 1 has
          committed.`,
      ],
    },
  ),
};

/** @type {Scene} */
const SAGA = {
  title: 'Saga',
  text: `A **saga** holds no locks between its steps. Each step takes effect at once, and has a
    **compensation** that undoes it. Bank 2 refuses the credit again.`,
  ask: 'What does a reader of both accounts see?',
  answers: ['Always $200', '$100 for a while, then $200', '$100 for ever'],
  right: 1,
  todo: 'Press “Send the credit”.',
  ...runs(
    { protocol: 'saga', refused: true, pause: 90, end: 260 },
    {
      label: 'Send the credit',
      ends: /^Compensated/,
      why: ({ outcome }) => [
        'Step 2, the credit, fails. So the coordinator compensates step 1, the debit.',
        `For ${duration(outcome.missing)}, every reader could see that $100 was missing. A saga is not
          isolated: it is only eventually consistent.`,
      ],
    },
  ),
};

const ONE_SYSTEM = `A local transaction cannot reach an account at another bank. You must design the data so
  that related accounts stay together, which is not always possible.`;

/** @type {Scene} */
const AVOID = {
  title: 'Avoid the problem',
  text: 'If one bank has both accounts, one local transaction does the debit and the credit.',
  ask: 'Can this also pay C, whose account is at another bank?',
  answers: ['No', 'Yes, but more slowly'],
  right: 0,
  shows: /no money moved/,
  todo: 'Try both payments.',
  ...runs(
    { protocol: 'avoid', pause: 20, end: 100 },
    {
      label: 'Pay B, at this bank',
      ends: /^Transferred/,
      why: ({ recording }) => [
        `Paying B takes ${recording.messages} messages, and no coordinator.`,
        ONE_SYSTEM,
      ],
    },
    {
      label: 'Pay C, at another bank',
      with: { refused: true },
      ends: /no money moved/,
      why: () => ['Bank 1 has no such account, and refuses the whole transfer.', ONE_SYSTEM],
    },
  ),
};

/** @type {Scene} */
const REPLICATED = {
  title: 'A replicated coordinator',
  text: `The coordinator now runs on three nodes, and keeps its decisions in a Raft log. Its leader crashes at
    the moment that blocked the banks before.`,
  ask: 'How long do the banks stay in doubt?',
  answers: ['Until that machine is repaired', 'Until a new leader takes over', 'Not at all'],
  right: 1,
  shows: /Transferred/,
  todo: 'Crash the leader. Then compare with a single coordinator.',
  ...runs(
    { protocol: '2pc-replicated', faults: [CRASH], pause: 85, end: 600, isBrief: true },
    {
      label: 'Crash the leader',
      ends: /^Transferred/,
      why: ({ outcome }) => [
        `The new leader finds the decision in its log, commits that entry, and announces it. The locks are
          released after ${duration(outcome.locked)}. Without a decision in the log, it would abort.`,
        'Two-phase commit gives each bank a veto, and consensus keeps the decision available.',
      ],
    },
    {
      label: 'A single coordinator',
      with: { protocol: '2pc' },
      ends: /^Blocked: both banks/,
      why: () => [IN_DOUBT],
    },
  ),
};

/** @type {Scene} */
const COMPARISON = {
  title: 'Comparison',
  text: `There are three approaches: commit atomically, compensate, or avoid the problem. The numbers are
    measured in the simulator.`,
  ask: 'How many messages does two-phase commit need for two banks?',
  answers: ['2', '4', '8'],
  right: 2,
  flow: true,
  picture: (box, callbacks) => new Costs(box, callbacks),
  why: () => [
    `Two-phase commit exchanges four messages with each bank: prepare, the vote, commit and an
      acknowledgement. The decision is known after half of them.`,
  ],
};

/** @type {import('./course.js').Step} */
export const TRANSFER = {
  title: 'Moving $100 between two banks',
  words: `A **distributed transaction** changes independent systems. An **atomic commit** changes all of them,
    or none. Unlike consensus, it needs the yes of every participant, not only of a majority.`,
  scenes: [
    NO_PROTOCOL,
    TWO_PHASES,
    BLOCKING,
    THREE_PHASES,
    PARTITION,
    SAGA,
    AVOID,
    REPLICATED,
    COMPARISON,
    COMMIT_WAIT,
  ],
  cost: `Two-phase commit blocks while its coordinator is down. A coordinator on a replicated log continues
    while a majority of its nodes run.`,
  uses: `Two-phase commit: databases with several partitions. Sagas: orders, payments and travel across
    companies.`,
};
