// @ts-check
/**
 * The text next to the cluster: what happens, a question before the leader is lost, the explanation after the
 * election, and buttons that inject faults.
 */

import { h, update } from '../shell/dom.js';
import { aboutFault } from '../data/faults.js';
import { lessonOf } from '../data/lessons.js';
import { aboutProtocol } from '../data/protocols.js';
import { isSchedule, simAddress, timed, withProtocol } from '../data/script.js';
import { leaderOf, reach, view } from '../data/view.js';
import {
  EVENTUAL,
  SINGLE,
  clock,
  duration,
  epochNumber,
  epochWord,
  list,
  sentence,
  violated,
  withOwnEpochs,
} from '../data/words.js';

/** @typedef {import('../data/view.js').View} View */
/** @typedef {import('../data/trace.js').Mark} Mark */
/** @typedef {'none'|'before'|'during'|'after'} Phase */
/** @typedef {{title:string, warning:string|null, fault:string|null, forkable:boolean}} About */
/** @typedef {{t:number, label:string, isBad:boolean}} Step */

/**
 * The loss of a leader and the election after it. `winner` is null if the run ends without another leader.
 * @typedef {{lost:string, at:number, winner:string|null, won:number}} Election
 */

/** Maximum time between the question who will be the next leader, and the loss of the current one. */
const ASK_BEFORE_NS = 2e9;
/** Values that the buttons propose, for protocols whose clients only propose values. */
const PROPOSALS = /** @type {Record<string, string[]>} */ ({
  [SINGLE]: ['amber', 'green', 'white'],
  [EVENTUAL]: ['2', 'read', 'read'],
});
/** Maximum number of nodes in a script. */
const NODES_MAX = 15;
/** Maximum number of lines of the script that are listed before a violation. */
const CAUSES_MAX = 4;

/** @param {Election|null} e @param {number} t @returns {Phase} */
function phaseOf(e, t) {
  if (!e) return 'none';
  return t < e.at ? 'before' : t < e.won ? 'during' : 'after';
}

/** Returns the steps of a schedule up to a moment. @param {any} trace @param {number} t @returns {Mark[]} */
function stepsUntil(trace, t) {
  const isStep = (/** @type {Mark} */ mark) => mark.kind !== 'leader' && mark.kind !== 'violation';
  return trace.header.marks.filter((/** @type {Mark} */ mark) => mark.t <= t && isStep(mark));
}

export class Story {
  /**
   * @param {HTMLElement} box
   * @param {{act:(line:string)=>void, guess:(id:string)=>void, jump:(t:number)=>void}} callbacks
   */
  constructor(box, callbacks) {
    this.box = box;
    this.callbacks = callbacks;
    this.key = '';
    /** The user's guesses, by run and election. @type {Map<string,string>} */ this.guesses = new Map();
  }

  /** @param {any} trace @param {View} v @param {About} about */
  draw(trace, v, about) {
    const { protocol, hash, seed, script } = trace.header,
      e = election(trace, v.t),
      phase = phaseOf(e, v.t),
      leader = leaderOf(v),
      guess = e ? this.guesses.get(`${seed}/${e.at}`) : undefined,
      states = v.nodes.map((n) => `${n.up}${n.paused}`);
    const key = [
      hash,
      phase,
      e?.at,
      guess,
      leader?.id,
      v.cuts.size,
      ...states,
      about.title,
      about.warning,
      isSchedule(script) && stepsUntil(trace, v.t).length,
    ].join('/');
    // More of the run may have arrived, which the explanation needs.
    if (`${key}/${trace.chunks.size}` === this.key) return;
    this.key = `${key}/${trace.chunks.size}`;
    const parts = [];
    if (about.warning)
      parts.push(h('p', { class: 'warning', key: 'warning', role: 'alert', text: about.warning }));
    const lesson = lessonOf(protocol),
      isRun = !(protocol in PROPOSALS) && !lesson && !isSchedule(script),
      isBroken = isRun && trace.header.verdict?.safe === false;
    if (isSchedule(script)) parts.push(...this.#schedule(trace, v.t));
    else if (protocol === SINGLE) parts.push(...this.#oneValue(trace));
    else if (protocol === EVENTUAL) parts.push(...replicas());
    else if (lesson) parts.push(...this.#lesson(trace, lesson));
    else if (isBroken || about.fault) parts.push(...this.#fault(trace, about, v.t));
    else parts.push(...this.#head(trace, e, phase, about));
    if (e && isRun && !isBroken) parts.push(this.#question(trace, v, e, phase, guess));
    if (about.forkable) parts.push(this.#verbs(v, PROPOSALS[protocol]));
    update(this.box, ...parts);
  }

  /** @param {any} trace @param {string} title */
  #eyebrow({ header }, title) {
    const { nodes, protocol } = header,
      name = aboutProtocol(protocol)?.name ?? protocol;
    const text = `${name}, ${nodes.length} ${nodes.length === 1 ? 'node' : 'nodes'}, ${title}`;
    return h('p', { class: 'eyebrow', text });
  }

  /** @param {any} trace @param {Election|null} e @param {Phase} phase @param {About} about */
  #head(trace, e, phase, about) {
    const [title, text] = e
      ? aboutElection(e, phase, trace.header.nodes.length)
      : [
          'A running cluster',
          'One node is the leader. It puts all writes into one order, and the others copy them. ' +
            'Inject a fault and watch what happens.',
        ];
    return [this.#eyebrow(trace, about.title), h('h1', { text: title }), h('p', { text })];
  }

  /** A list of moments to jump to. @param {Step[]} steps */
  #steps(steps) {
    const items = steps.map(({ t, label, isBad }) => {
      const attributes = { class: `soft${isBad ? ' violation' : ''}`, onclick: () => this.callbacks.jump(t) },
        time = h('span', { class: 'at-time', text: clock(t) });
      return h(
        'li',
        { key: `${t} ${label}` },
        h('button', { type: 'button', ...attributes }, time, ` ${label}`),
      );
    });
    return h('ol', { class: 'steps' }, ...items);
  }

  /**
   * Explains a run that violates a guarantee, or that the fault matrix has opened. @param {any} trace
   * @param {About} about @param {number} now
   */
  #fault(trace, about, now) {
    const { verdict, script, protocol } = trace.header,
      first = verdict?.violations?.[0],
      isLinearizable = verdict?.linearizable !== 'no';
    const [title, text] = aboutFaults(trace.header, about.fault);
    // The verdict has no time for a stale read. The matrix opens the run at that moment.
    const end = first?.t ?? (about.fault && !isLinearizable ? now : Infinity);
    const steps = timed(script)
      .filter((line) => line.t <= end)
      .slice(-CAUSES_MAX)
      .map((line) => ({ t: line.t, label: line.what, isBad: false }));
    if (first) {
      const label = `${sentence(withOwnEpochs(first.detail ?? first.promise, protocol))}.`;
      steps.push({ t: first.t, label, isBad: true });
    }
    return [
      this.#eyebrow(trace, about.title),
      h('h1', { text: title }),
      about.fault && h('p', { class: 'rule', text: aboutFault(about.fault) }),
      first && h('p', {}, h('strong', { text: steps.at(-1)?.label })),
      h('p', { text }),
      !isLinearizable &&
        h('p', {
          text: 'The clients’ answers contradict each other. The verdict below shows the contradiction.',
        }),
      this.#steps(steps),
    ];
  }

  /** Tells the latest steps of a schedule. @param {any} trace @param {number} now */
  #schedule(trace, now) {
    const { verdict, protocol } = trace.header,
      [first] = verdict.violations,
      title = first ? sentence(violated(first)) : 'The invariants hold in this schedule',
      steps = stepsUntil(trace, now).map(({ t, label }) => ({ t, label, isBad: t === first?.t }));
    return [
      this.#eyebrow(trace, 'one schedule'),
      h('h1', { text: title }),
      first && h('p', {}, h('strong', { text: `${withOwnEpochs(first.detail, protocol)}.` })),
      h('p', { text: 'The steps have an order, but no real times. These are the latest ones:' }),
      this.#steps(steps.slice(-CAUSES_MAX)),
    ];
  }

  /** Explains single-decree Paxos. @param {any} trace */
  #oneValue(trace) {
    const steps = trace.header.marks
      .filter((/** @type {any} */ m) => m.kind === 'propose' || m.kind === 'event')
      .map((/** @type {any} */ m) => ({ t: m.t, label: m.label, isBad: false }));
    return [
      this.#eyebrow(trace, `seed ${trace.header.seed}`),
      h('h1', { text: 'Agreeing on one value' }),
      h('p', {
        text:
          'A proposer needs two phases. First it asks a majority to promise that they accept nothing under ' +
          'a lower ballot (prepare, promise). Then it asks them to accept a value (accept, accepted). If ' +
          'one of them has already accepted a value, the proposer must use that value.',
      }),
      h('p', {
        text:
          'Two proposers can preempt each other with higher and higher ballots. They wait for random ' +
          'times, so that one of them succeeds. Once a majority has accepted a value, no later ballot can ' +
          'change it.',
      }),
      this.#steps(steps),
    ];
  }

  /**
   * Explains a run without one of the protocol's rules. @param {any} trace
   * @param {import('../data/lessons.js').Lesson} lesson
   */
  #lesson(trace, lesson) {
    const { script, verdict, protocol } = trace.header,
      broken = verdict?.violations?.[0],
      // The steps only fit the lesson's own script.
      moments = script === lesson.script ? lesson.steps : [],
      steps = moments.map((step) => ({ ...step, isBad: false }));
    if (broken) {
      const label = `${broken.promise} violated: ${withOwnEpochs(broken.detail, protocol)}.`;
      steps.push({ t: broken.t, label, isBad: true });
    }
    const withRule = withProtocol(script, lesson.base),
      href = simAddress({ script: withRule, t: steps[steps.length - 1]?.t ?? 0 });
    return [
      h('p', { class: 'eyebrow', text: 'A protocol without one of its rules' }),
      h('h1', { text: lesson.title }),
      h('p', { class: 'rule', text: lesson.rule }),
      ...lesson.text.map((text) => h('p', { text })),
      this.#steps(steps),
      h('a', { class: 'verb link', href, 'data-with-rule': '', text: 'Run the same script with the rule' }),
    ];
  }

  /**
   * @param {any} trace @param {View} v @param {Election} e @param {Phase} phase
   * @param {string|undefined} guess
   */
  #question(trace, v, e, phase, guess) {
    const winner = e.winner ?? 'nobody';
    if (phase === 'after') {
      const feedback =
        guess === winner ? `You guessed ${guess}. Correct.` : `You guessed ${guess}. It was ${winner}.`;
      return h(
        'div',
        { class: 'question', key: 'why' },
        guess && h('p', {}, h('strong', { text: feedback })),
        h('h2', { text: `Why ${winner}?` }),
        ...why(trace, e).map((text) => h('p', { text })),
      );
    }
    const choose = (/** @type {string} */ id) => {
      this.guesses.set(`${trace.header.seed}/${e.at}`, id);
      this.key = '';
      this.callbacks.guess(id);
    };
    const ids = [...v.nodes.map((n) => n.id).filter((id) => id !== e.lost), 'nobody'],
      answers = ids.map((id) => {
        const pressed = { 'aria-pressed': String(guess === id), onclick: () => choose(id) };
        return h('button', { type: 'button', class: 'answer', key: id, text: id, ...pressed });
      });
    const hint = guess
      ? `You guessed ${guess}. Watch the timers around the nodes.`
      : 'Guess, or just watch: the arc around each node is its election timeout.';
    return h(
      'div',
      { class: 'question', key: 'who' },
      h('h2', { text: 'Which node will be the next leader?' }),
      h('div', { class: 'answers', role: 'group', 'aria-label': 'Your guess' }, ...answers),
      h('p', { class: 'quiet-text', text: hint }),
    );
  }

  /** Buttons that add a line to the script. @param {View} v @param {string[]} [values] to propose */
  #verbs(v, values) {
    const buttons = (values ? proposals(v, values) : faults(v)).map((line) => {
      const text = line === 'heal' ? 'heal all links' : line;
      return h('button', {
        type: 'button',
        class: 'verb',
        key: line,
        text,
        'data-line': line,
        onclick: () => this.callbacks.act(line),
      });
    });
    return h(
      'div',
      { class: 'verbs', key: 'verbs' },
      h('h2', { text: 'Inject a fault at this moment' }),
      h('div', { class: 'verb-list' }, ...buttons),
    );
  }
}

/**
 * Title and text for an election. @param {Election} e @param {Phase} phase @param {number} nodes
 * @returns {[string, string]}
 */
function aboutElection({ lost, at, winner, won }, phase, nodes) {
  if (phase === 'before')
    return [
      'A cluster about to lose its leader',
      `${number(nodes)} nodes store copies of one log. ${lost} is the leader: only the leader adds ` +
        `entries. The cluster loses it at ${clock(at, 2)}.`,
    ];
  if (phase === 'during')
    return [
      'The leader is lost',
      'The heartbeats have stopped. Each follower waits until its election timeout, the arc around it, ' +
        'has expired. Then it asks the others for their votes.',
    ];
  if (winner)
    return [
      `${winner} is the new leader`,
      `The cluster accepted no writes for ${duration(won - at)}. No committed entry was lost, because ` +
        'only a node that has all of them can win the election.',
    ];
  return [
    'There is no new leader',
    'The run ends without a new leader. Committed entries are safe on the disks, but no new write can ' +
      'commit.',
  ];
}

/**
 * Title and text for a run under faults.
 * @param {import('../data/trace.js').Header} header @param {string|null} fault @returns {[string, string]}
 */
function aboutFaults({ verdict, counts, protocol }, fault) {
  if (!verdict?.safe)
    return [
      sentence(violated(verdict?.violations?.[0] ?? { promise: 'linearizability' })),
      'These faults are more than the protocol tolerates, so acknowledged data can be lost or outdated.',
    ];
  if (fault?.startsWith('lease-') && !counts.leased_reads)
    return [
      'Lease reads are not supported',
      `${aboutProtocol(protocol)?.name ?? protocol} answers no read from a lease here, so this run says ` +
        'nothing about the fault.',
    ];
  if (verdict.live === false)
    return [
      'The cluster stops accepting writes',
      'No committed data is lost. But without a majority, no new write can commit.',
    ];
  return ['The protocol tolerates this fault', 'All guarantees hold in this run.'];
}

/** Describes replicas with eventual consistency. */
function replicas() {
  const text = 'Each replica accepts writes and answers reads alone. It sends its writes to the others.';
  return [
    h('p', { class: 'eyebrow', text: 'Eventual consistency' }),
    h('h1', { text: 'Copies of one value' }),
    h('p', { text }),
  ];
}

/** Lines that propose values or crash a node. @param {View} v @param {string[]} values */
function proposals(v, values) {
  const up = v.nodes.filter((n) => n.up);
  const lines = up.slice(0, values.length).map((n, i) => `propose ${values[i]} on ${n.id}`);
  return [...restarts(v), ...lines, ...up.slice(0, 1).map((n) => `crash ${n.id}`)];
}

/** Lines that inject a fault, or end one. @param {View} v */
function faults(v) {
  const up = v.nodes.filter((n) => n.up),
    target = leaderOf(v) ?? up[0],
    lines = [...(v.cuts.size ? ['heal'] : []), ...restarts(v)];
  if (target) {
    const others = v.nodes.filter((n) => n !== target).map((n) => n.id),
      few = [target.id, ...others.slice(0, v.quorum - 2)],
      peer = up.find((n) => n !== target);
    lines.push(`crash ${target.id}`, `pause ${target.id}`);
    if (others.length > 2) lines.push(`partition ${few.join(' ')} | ${others.slice(v.quorum - 2).join(' ')}`);
    if (peer) lines.push(`cut ${target.id} ${peer.id}`);
  }
  if (v.nodes.length < NODES_MAX) lines.push(`add n${v.nodes.length + 1}`);
  return lines;
}

/** @param {View} v */
function restarts(v) {
  const down = v.nodes.filter((n) => !n.up);
  return down.slice(0, 2).map((n) => `restart ${n.id}`);
}

/** @param {number} n */
function number(n) {
  const words = ['No', 'One', 'Two', 'Three', 'Four', 'Five', 'Six', 'Seven', 'Eight', 'Nine'];
  return words[n] ?? String(n);
}

/** Returns the elections of a run, in order. @param {any} trace @returns {Election[]} */
export function elections(trace) {
  /** @type {Mark[]} */ const marks = trace.header.marks,
    leaders = marks.filter((m) => m.kind === 'leader');
  return leaders.flatMap((leader, i) => {
    const next = leaders[i + 1],
      lost = nameOf(leader),
      faults = marks.filter((m) => m.t > leader.t && m.t <= (next?.t ?? Infinity) && touches(m, lost));
    // A crash always ends the leadership. Of other faults, the last one before the next election did.
    const crash = faults.find((m) => m.kind === 'crash'),
      fault = crash ?? (next ? faults[faults.length - 1] : undefined);
    if (!fault) return [];
    return [{ lost, at: fault.t, winner: next ? nameOf(next) : null, won: next?.t ?? trace.until }];
  });
}

/** @param {Mark} mark such as `n1 leads term 2` */
function nameOf(mark) {
  return mark.label.split(' ')[0];
}

/** @param {Mark} mark @param {string} node */
function touches(mark, node) {
  return /^(crash|partition|fault)$/.test(mark.kind) && mark.label.split(/[\s,]+/).includes(node);
}

/**
 * Returns the election that matters at a moment: the latest one, until the next loss of a leader is near.
 * @param {any} trace @param {number} t
 */
export function election(trace, t) {
  /** @type {Election|null} */ let found = null;
  for (const next of elections(trace)) {
    // The explanation of one election stays for half of the time until the next loss.
    const from = Math.max(next.at - ASK_BEFORE_NS, found ? (found.won + next.at) / 2 : 0);
    if (t >= from) found = next;
  }
  return found;
}

/**
 * Explains why the winner won, or why nobody did. @param {any} trace @param {Election|null} e
 * @returns {string[]}
 */
function why(trace, e) {
  if (!e) return [];
  if (!e.winner) return [whyNobody(trace, e)];
  return [...whyFirst(trace, e, e.winner), ...whyElected(trace, e, e.winner)];
}

/** @param {any} trace @param {Election} e */
function whyNobody(trace, e) {
  const end = view(trace, e.won),
    most = Math.max(...end.nodes.filter((n) => n.up).map((n) => reach(end, n.id).length));
  if (most < end.quorum)
    return (
      `A candidate needs ${end.quorum} of ${end.voters} votes, but no node reaches more than ${most} nodes ` +
      'including itself.'
    );
  return (
    'The run ends before a candidate has a majority. To see more, increase the time in the “for” line of ' +
    'the script.'
  );
}

/** Whose election timeout expired first. @param {any} trace @param {Election} e @param {string} winner */
function whyFirst(trace, e, winner) {
  const starts = trace
    .between(e.at, e.won)
    .flatMap((/** @type {any} */ chunk) => chunk.marks)
    .filter((/** @type {any} */ x) => x.k === 'stand' && x.t >= e.at && x.t <= e.won && x.n !== e.lost);
  const first = starts[0],
    own = starts.findLast((/** @type {any} */ x) => x.n === winner);
  if (!own) return [];
  const sentences = [];
  if (first.n !== winner)
    sentences.push(
      `The election timeout of ${first.n} expired first, at ${clock(first.t, 2)}, but ${first.n} did not ` +
        'get a majority.',
    );
  const rivals = view(trace, own.t - 1).nodes.filter(
    (n) => n.up && !n.paused && n.id !== winner && n.id !== e.lost && Number(n.deadline ?? 0) >= own.t,
  );
  const rival = rivals.sort((a, b) => Number(a.deadline) - Number(b.deadline))[0],
    lead = rival ? `, ${duration(Number(rival.deadline) - own.t)} before that of ${rival.id}` : '';
  sentences.push(
    `The election timeout of ${winner} expired at ${clock(own.t, 2)}${lead}. Timeouts are random, so ` +
      'usually only one node starts an election.',
  );
  return sentences;
}

/** Who voted for the winner. @param {any} trace @param {Election} e @param {string} name */
function whyElected(trace, e, name) {
  const then = view(trace, e.won),
    winner = then.byId.get(name);
  if (!winner) return [];
  const epoch = `${epochWord(trace.header.protocol)} ${epochNumber(winner.epoch)}`,
    voters = winner.votes.filter((id) => id !== name);
  if (!voters.length) return [`It became the leader of ${epoch}.`];
  const votes = `${winner.votes.length} of ${then.voters} votes`,
    has = `With its own vote it has ${votes}, and needs ${then.quorum}.`,
    newer = voters.some((id) => (then.byId.get(id)?.last ?? 0) > winner.last);
  return [
    `${list(voters)} voted for it in ${epoch}. ` +
      `${has}${newer ? '' : ' No voter had a newer log, or it would have refused.'}`,
  ];
}
