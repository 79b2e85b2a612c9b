// @ts-check
/**
 * `view(trace, t)`: the state of the cluster at one moment, as a pure function of the run and the time.
 * All parts of the page draw its result, so they always agree.
 *
 * @typedef {import('./trace.js').NodeState & {id:string, known:boolean, syncing:boolean, votes:string[],
 *   pre:boolean, granted:string[], part:string}} NodeView
 * @typedef {{m:number|string, from:string, to:string, name:string, detail:string, kind:string,
 * progress:number,
 *   sent:number, end:number|null, dying:boolean, why:string, early:boolean}} MessageView
 * @typedef {{t:number, known:boolean, nodes:NodeView[], byId:Map<string,NodeView>, messages:MessageView[],
 *   cuts:Set<string>, ops:any[], voters:number, quorum:number}} View
 */

/** Time for which a lost message is shown, in nanoseconds of the run. */
const DYING_NS = 60e6;

/** Time for which messages between real processes are shown, and their maximum number. */
const LIVE_SHOWN_NS = 350e6;
const LIVE_SHOWN_MAX = 40;

/** State of a node of which nothing is known. */
export const BLANK = {
  up: true,
  paused: false,
  role: 'follower',
  epoch: 0,
  voted: null,
  leader: null,
  last: 0,
  lastEpoch: 0,
  base: 0,
  members: [],
  durable: 0,
  committed: 0,
  applied: 0,
  deadline: null,
  deadlineFrom: null,
  log: [],
  fields: [],
};

/**
 * @param {any} trace a Trace or a LiveTrace
 * @param {number} t nanoseconds
 * @returns {View}
 */
export function view(trace, t) {
  /** @type {string[]} */ const ids = trace.header.nodes;
  const chunk = trace.chunkAt(t);
  const moment = chunk?.moment(t);
  /** @type {NodeView[]} */
  const nodes = ids.map((id) => {
    const state = moment?.states.get(id);
    return {
      ...BLANK,
      ...state,
      id,
      known: !!state,
      syncing: moment?.syncing.has(id) ?? false,
      votes: [],
      pre: false,
      granted: [],
      part: 'voter',
    };
  });
  const byId = new Map(nodes.map((n) => [n.id, n]));
  // A vote stays cast, also if its voter crashes or moves on to a later term.
  /** @type {import('./trace.js').TraceEvent[]} */
  const cast = trace.between(trace.start, t).flatMap((/** @type {any} */ one) => one.votes);
  for (const n of nodes) {
    const isFor = (/** @type {{voted:string|null, epoch:number}} */ s) =>
      s.voted === n.id && s.epoch === n.epoch;
    const earlier = n.role === 'leader' ? cast.filter((e) => e.t <= t && isFor(e.s)) : [];
    n.votes = nodes.filter((one) => isFor(one) || earlier.some((e) => e.n === one.id)).map(({ id }) => id);
  }
  for (const n of nodes) if (n.role === 'candidate') standing(n);
  const members = configuration(nodes);
  for (const n of nodes) n.part = members?.get(n.id) ?? (members ? 'out' : 'voter');
  const voters = nodes.filter((n) => n.part === 'voter' || n.part === 'leaving').length;
  // A live member reports its deadline only together with other changes, so a deadline in the past is
  // outdated.
  if (trace.live) for (const n of nodes) if (n.deadline !== null && n.deadline < t) n.deadline = null;
  return {
    t,
    known: !!moment,
    nodes,
    byId,
    messages: chunk ? messages(trace, chunk, moment, t) : [],
    cuts: moment?.cuts ?? new Set(),
    ops: [...(moment?.ops.values() ?? [])],
    voters,
    quorum: Math.floor(voters / 2) + 1,
  };
}

/**
 * Returns the membership as the newest leader knows it, or else the node with the longest log. Null if no
 * node reports it.
 * @param {NodeView[]} nodes @returns {Map<string, string>|null}
 */
function configuration(nodes) {
  const tell = nodes.filter((n) => n.known && n.members?.length);
  const rank = (/** @type {NodeView} */ n) => [n.up && n.role === 'leader' ? 1 : 0, n.epoch, n.last];
  const best = tell.sort((a, b) => {
    const x = rank(a),
      y = rank(b);
    return y[0] - x[0] || y[1] - x[1] || y[2] - x[2];
  })[0];
  return best ? new Map(best.members) : null;
}

/**
 * Sets whether a candidate is still in its pre-vote, and who has granted its requests: from the protocol's
 * fields if it has them, or else from the votes.
 * @param {NodeView} n
 */
function standing(n) {
  const part = n.fields.find(([name]) => name === 'part')?.[1],
    granted = n.fields.find(([name]) => name === 'granted by')?.[1];
  n.pre = part ? part.startsWith('pre') : !n.votes.includes(n.id);
  n.granted =
    granted === undefined
      ? n.pre
        ? []
        : n.votes
      : granted.split(/[\s,]+/).filter((word) => word !== 'nobody' && word !== 'yet' && word !== '');
}

/** @param {any} trace @param {any} chunk @param {any} moment @param {number} t @returns {MessageView[]} */
function messages(trace, chunk, moment, t) {
  const shown = [];
  if (trace.live) return liveMessages(chunk, t);
  for (const e of moment.flying.values()) {
    const end = e.at ?? trace.ends.get(e.m)?.t ?? null;
    const span = Math.max(1, (end ?? e.t + DYING_NS) - e.t);
    const progress = Math.min(1, (t - e.t) / span);
    shown.push(message(e, progress, end, false, ''));
  }
  // Lost messages stay visible for a moment, where they were lost.
  for (let i = chunk.after(t) - 1; i >= 0 && chunk.events[i].t > t - DYING_NS; i--) {
    const e = chunk.events[i];
    if (e.k === 'drop' && e.sent)
      shown.push(message(e.sent, /cut/.test(e.why ?? '') ? 0.5 : 1, e.t, true, e.why ?? ''));
    else if (e.k === 'send' && e.lost) shown.push(message(e, lostAt(e.lost), e.t, true, e.lost));
  }
  return shown;
}

/**
 * Returns how far a message travels that is lost when it is sent. Without a connection it does not leave the
 * sender. @param {string} why
 */
export function lostAt(why) {
  return /connection|down/.test(why) ? 0.06 : 0.5;
}

/**
 * Returns the messages of a live cluster. They take less time than one frame, so each is shown for longer.
 * @param {any} chunk @param {number} t @returns {MessageView[]}
 */
function liveMessages(chunk, t) {
  const shown = [];
  for (let i = chunk.after(t) - 1; i >= 0 && shown.length < LIVE_SHOWN_MAX; i--) {
    const e = chunk.events[i];
    if (e.t <= t - LIVE_SHOWN_NS) break;
    if (e.k !== 'send') continue;
    const progress = (t - e.t) / LIVE_SHOWN_NS;
    const far = e.lost ? lostAt(e.lost) : 1;
    shown.push(
      message(e, Math.min(far, progress), e.t + LIVE_SHOWN_NS, !!e.lost && progress > far, e.lost ?? ''),
    );
  }
  return shown;
}

/**
 * @returns {MessageView} @param {any} e @param {number} progress @param {number|null} end
 * @param {boolean} dying @param {string} why
 */
function message(e, progress, end, dying, why) {
  return {
    m: e.m,
    from: e.from,
    to: e.to,
    name: e.name,
    detail: e.detail ?? '',
    kind: messageKind(e.name, e.detail),
    progress,
    sent: e.t,
    end,
    dying,
    why,
    early: !!e.early,
  };
}

/** Purpose of each message of the four protocols. @type {Record<string, string>} */
const KIND = {
  RequestVote: 'ask',
  Vote: 'vote',
  RequestPreVote: 'pre-ask',
  PreVote: 'pre-vote',
  AppendEntriesReply: 'ack',
  InstallSnapshot: 'entries',
  Promise: 'vote',
  Preempted: 'vote',
  Probe: 'pre-ask',
  Willing: 'pre-vote',
  Accept: 'entries',
  Accepted: 'ack',
  Notification: 'ask',
  LeaderInfo: 'ask',
  AckEpoch: 'vote',
  NewLeader: 'entries',
  Propose: 'entries',
  Diff: 'entries',
  Snap: 'entries',
  Trunc: 'entries',
  Ack: 'ack',
  Ping: 'beat',
  Pong: 'ack',
  UpToDate: 'beat',
  StartViewChange: 'ask',
  DoViewChange: 'vote',
  PreViewChange: 'pre-ask',
  PreViewChangeOk: 'pre-vote',
  StartView: 'entries',
  NewState: 'entries',
  PrepareOk: 'ack',
  Commit: 'beat',
  Chosen: 'beat',
  SnapshotPart: 'entries',
  RangeReply: 'entries',
  Updates: 'gossip',
  Part: 'gossip',
  Digest: 'digest',
  Pull: 'digest',
};

/**
 * Returns the purpose of a message, which decides its shape: `ask` (for a vote), `vote`, `pre-ask`,
 * `pre-vote`, `entries`, `beat` (heartbeat), `ack`, `other`; for causal and eventual keyspaces `gossip` and
 * `digest`.
 * @param {string} name @param {string} [detail]
 */
export function messageKind(name, detail = '') {
  // Paxos asks for promises with this message, and Viewstamped Replication replicates entries.
  if (name === 'Prepare') return /ballot/.test(detail) ? 'ask' : 'entries';
  // The digest of a compared state shares its name with a message of causal and eventual keyspaces.
  if (name === 'Digest' && / at entry \d+$/.test(detail)) return 'other';
  if (name === 'AppendEntries' || KIND[name] === 'entries')
    return /heartbeat|\b(no|0) (entr|operation|value|proposal)/i.test(detail) ? 'beat' : 'entries';
  return KIND[name] ?? 'other';
}

/**
 * Returns how safe an entry of a node's log is. An entry that the node's disk lacks is never shown as
 * committed, because a crash loses it.
 * @param {NodeView} n @param {number} index @returns {'memory'|'disk'|'committed'}
 */
export function entryState({ durable, committed, everCommitted = committed }, index) {
  if (index > durable) return 'memory';
  return index <= everCommitted ? 'committed' : 'disk';
}

/** Returns the running leader with the highest epoch. @param {View} v */
export function leaderOf(v) {
  let best;
  for (const n of v.nodes) if (n.up && n.role === 'leader' && (!best || n.epoch > best.epoch)) best = n;
  return best;
}

/** Returns the nodes that `id` can exchange messages with, and itself. @param {View} v @param {string} id */
export function reach(v, id) {
  return v.nodes.filter(
    (n) => n.id === id || (n.up && !n.paused && !v.cuts.has(`${id}>${n.id}`) && !v.cuts.has(`${n.id}>${id}`)),
  );
}
