// @ts-check
/** Costs of a run up to a moment: messages, bytes, syncs, commits, time without a leader. Pure functions. */

/**
 * @typedef {{messages:number, bytes:number, syncs:number, commits:number, writes:number, median:number|null,
 *   leaderless:number, quiet:number}} Cost
 */

/** Costs of a run at any moment. All events of the run must be loaded. */
export class Measures {
  /** @param {any} trace */
  constructor(trace) {
    /** @type {number[]} */ this.sends = [];
    /** Total bytes up to each message. @type {number[]} */ this.bytes = [];
    /** @type {number[]} */ this.syncs = [];
    /** Highest committed entry that any node knew of. @type {{t:number, to:number}[]} */ this.commits = [];
    /** Acknowledged writes. @type {{t:number, took:number}[]} */ this.writes = [];
    /** @type {{from:number, to:number}[]} */ this.leaderless = [];
    const leaders = new Leaders(),
      begun = new Map();
    let bytes = 0,
      highest = 0;
    for (const chunk of trace.between(0, trace.until)) {
      for (const e of chunk.events) {
        if (e.k === 'send') {
          this.sends.push(e.t);
          this.bytes.push((bytes += e.bytes ?? 0));
        } else if (e.k === 'disk' && e.op === 'sync-end') this.syncs.push(e.t);
        else if (e.k === 'commit' && e.to > highest) this.commits.push({ t: e.t, to: (highest = e.to) });
        else if (e.k === 'op') this.#operation(e, begun);
        else if (e.k === 'state') leaders.take(e, this.leaderless);
      }
    }
    leaders.end(trace.until, this.leaderless);
  }

  /** @param {any} e @param {Map<string, number>} begun */
  #operation(e, begun) {
    const key = `${e.c}/${e.o}`;
    if (e.phase === 'invoke') begun.set(key, e.t);
    else if (e.phase === 'ok' && e.f !== 'get')
      this.writes.push({ t: e.t, took: e.t - (begun.get(key) ?? e.t) });
  }

  /** @param {number} t @returns {Cost} */
  at(t) {
    const sends = before(this.sends, t, (x) => x),
      writes = before(this.writes, t, (x) => x.t);
    const commits = before(this.commits, t, (x) => x.t),
      took = this.writes
        .slice(0, writes)
        .map((w) => w.took)
        .sort((a, b) => a - b);
    const ends = [0, ...this.writes.slice(0, writes).map((w) => w.t), t];
    return {
      messages: sends,
      bytes: sends ? this.bytes[sends - 1] : 0,
      syncs: before(this.syncs, t, (x) => x),
      commits: commits ? this.commits[commits - 1].to : 0,
      writes,
      median: took.length ? took[Math.floor(took.length / 2)] : null,
      leaderless: this.leaderless.reduce((sum, gap) => sum + Math.max(0, Math.min(t, gap.to) - gap.from), 0),
      quiet: ends.reduce((most, end, i) => Math.max(most, i ? end - ends[i - 1] : 0), 0),
    };
  }
}

/**
 * Times without a leader. A leader counts if it is running and has the highest epoch that any node has seen.
 */
class Leaders {
  constructor() {
    /** @type {Map<string, any>} */ this.states = new Map();
    /** Start of the current time without a leader. @type {number|null} */ this.since = 0;
  }

  /** @param {any} e @param {{from:number, to:number}[]} gaps */
  take(e, gaps) {
    this.states.set(e.n, e.s);
    const all = [...this.states.values()],
      highest = Math.max(...all.map((s) => s.epoch));
    const led = all.some((s) => s.up && !s.paused && s.role === 'leader' && s.epoch === highest);
    if (led && this.since !== null) {
      gaps.push({ from: this.since, to: e.t });
      this.since = null;
    } else if (!led) this.since ??= e.t;
  }

  /** @param {number} until @param {{from:number, to:number}[]} gaps */
  end(until, gaps) {
    if (this.since !== null) gaps.push({ from: this.since, to: until });
  }
}

/**
 * Returns the number of items up to `t` in a list sorted by time. @template T @param {T[]} list
 * @param {number} t @param {(x:T) => number} time
 */
function before(list, t, time) {
  let low = 0,
    high = list.length;
  while (low < high) {
    const mid = (low + high) >> 1;
    if (time(list[mid]) <= t) low = mid + 1;
    else high = mid;
  }
  return low;
}
