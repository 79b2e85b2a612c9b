// @ts-check
/** The page: it loads runs, and draws them at the current moment. */

import { Compare, LOCKSTEP_SCRIPT, Lockstep } from './compare/compare.js';
import { lessonOf } from './data/lessons.js';
import { PROTOCOLS } from './data/protocols.js';
import { LabError, request } from './data/request.js';
import {
  DEFAULT_SCRIPT,
  compareAddress,
  isSchedule,
  lasting,
  nanoseconds,
  readAddress,
  simAddress,
  withLine,
} from './data/script.js';
import { FORMAT, Trace } from './data/trace.js';
import { leaderOf, view } from './data/view.js';
import { SINGLE, scriptTime, summary } from './data/words.js';
import { Cluster } from './drawings/cluster.js';
import { Logs } from './drawings/logs.js';
import { SpaceTime } from './drawings/spacetime.js';
import { onKey } from './page/keys.js';
import { examples, followAddress } from './page/links.js';
import { carried, forkable, lab, state } from './page/state.js';
import {
  jump,
  keepAddress,
  keepDrawing,
  pause,
  play,
  seek,
  settle,
  settleNow,
  step,
  toEnd,
} from './page/time.js';
import { TIMELESS, enter, openTimeless, verdicts } from './page/views.js';
import { byId, put } from './shell/dom.js';
import { showHelp } from './shell/help.js';
import { closeMenu, showMenu } from './shell/menu.js';
import { announce, tip, toast } from './shell/notices.js';
import { arrive, canRedo, canUndo, onPast, pushAddress, redo, replaceAddress, undo } from './shell/past.js';
import { theme } from './shell/theme.js';
import { Transport } from './shell/transport.js';
import { Waiting } from './shell/waiting.js';
import { ScriptPanel } from './sim/editor.js';
import { linkMenu, messageMenu, nodeMenu } from './sim/gestures.js';
import { Inspector } from './sim/inspector.js';
import { Story, election, elections } from './sim/story.js';
import { EventTable } from './sim/table.js';
import { drawVerdict } from './sim/verdict.js';

/** Tabs beside the picture. */
const TABS = ['node', 'logs', 'script', 'events'];
/** Time that plays before the first loss of a leader, and after the election. */
const PRELUDE_NS = 900e6;
const DUEL_PRELUDE_NS = 20e6;
const CODA_NS = 180e6;
/** Initial length of the diagram's window. */
const FIRST_SPAN_NS = 1.7e9;
/** Time that plays when the comparison opens. */
const LOCKSTEP_PLAYS_NS = 2.3e9;
/** Minimum length of a run after an injected fault. */
const AFTERMATH_NS = 4e9;

const waiting = new Waiting(() => toast('The simulation was cancelled.'));
const cluster = new Cluster(byId('cluster'), {
  node: (id) => clickNode(id),
  nodeMenu: (id, at) => {
    select(id);
    showMenu(id, at, nodeMenu(context(), id));
  },
  select: (id) => select(id),
  link: (a, b) => clickLink(a, b),
  linkMenu: (a, b, at) => showMenu(`${a} and ${b}`, at, linkMenu(context(), a, b)),
  messageMenu: (m, at) => showMenu(`${m.name}, ${m.from} to ${m.to}`, at, messageMenu(context(), m)),
  delay: (m, ns) => addLine(`delay m${m.m} ${Math.round(ns / 1e6)}ms`, m.sent),
  tip,
  nodeVerb: (id) => nodeVerb(id),
  linkVerb: (a, b) => linkVerb(a, b),
});
const { ring } = cluster;
const logs = new Logs(3);
byId('panel-logs').append(logs.box);
const spacetime = new SpaceTime(byId('spacetime'), { seek: (t) => seek(t), tip, hold: () => pause() });
const transport = new Transport(byId('transport'), {
  toggle: () => (state.playing ? pause() : play()),
  step: (by) => step(by),
  jump: (by) => jump(by),
  seek: (t) => seek(t),
  end: () => toEnd(),
  speed: (ns) => {
    state.speed = ns;
    state.dirty = true;
  },
  hold: () => pause(),
});
const inspector = new Inspector(byId('panel-node'), {
  select: (id) => {
    select(id);
    ring.focus(id);
  },
  menu: (id, at) => showMenu(id, at, nodeMenu(context(), id)),
});
const table = new EventTable(byId('panel-events'), {
  seek: (t) => {
    pause();
    seek(t);
  },
});
const script = new ScriptPanel(byId('panel-script'), {
  run: (text) => runEdited(text),
  seek: (t) => {
    pause();
    seek(t);
  },
});
const compare = new Compare(byId('compare'), {
  choose: (ids) => loadCompare(state.trace.header.script, { protocols: ids, t: state.t, push: true }),
  act: (line) => addLine(line),
  seek: (t) => seek(t),
  tip,
  hold: () => pause(),
});
const story = new Story(byId('story'), {
  act: (line) => addLine(line),
  guess: () => {
    state.dirty = true;
  },
  jump: (t) => seek(t),
});

/** Returns the state that the menus depend on. */
function context() {
  const v = view(state.trace, state.t);
  return {
    v,
    forkable: forkable(),
    protocol: state.trace.header.protocol,
    line: addLine,
    inspect: (/** @type {string} */ id) => {
      select(id);
      showTab('node');
    },
  };
}

/* ---- drawing ---- */

function draw() {
  if (TIMELESS.includes(state.place)) return;
  if (state.place === 'compare') {
    drawCompare();
    return;
  }
  const { trace, t } = state,
    v = view(trace, t),
    protocol = trace.header.protocol;
  if (!v.byId.has(state.selected) || !state.picked)
    state.selected =
      leaderOf(v)?.id ?? (v.byId.has(state.selected) ? state.selected : (trace.header.nodes[0] ?? ''));
  ring.selected = state.selected;
  cluster.draw(v, protocol);
  spacetime.moveTo(t);
  if (state.playing) spacetime.reveal(t, true);
  else if (t < spacetime.from || t > spacetime.to) spacetime.reveal(t, false);
  // The future is hidden while the page asks who will be the next leader.
  const asks = protocol !== SINGLE && !lessonOf(protocol) && !isSchedule(trace.header.script),
    e = asks ? election(trace, t) : null;
  spacetime.secret = !!e && t < e.won;
  spacetime.draw();
  transport.draw({
    t,
    playing: state.playing,
    from: spacetime.from,
    to: spacetime.to,
    speed: state.speed,
  });
  if (!byId('panel-node').hidden) inspector.draw(v, state.selected, protocol, forkable());
  if (!byId('panel-logs').hidden) logs.draw(v, protocol);
  table.draw(trace, t);
  story.draw(trace, v, {
    title: `seed ${trace.header.seed}`,
    warning: state.warning,
    fault: state.fault,
    forkable: forkable(),
  });
  put(byId('summary'), { text: summary(v, protocol) });
  const leader = leaderOf(v);
  lab.dataset.leader = leader && v.known ? leader.id : '';
  lab.dataset.epoch = leader ? String(leader.epoch) : '';
  lab.dataset.t = String(Math.round(t));
  lab.dataset.playing = String(state.playing);
}

function drawCompare() {
  const playing = state.playing;
  compare.draw(state.t, playing);
  transport.draw({
    t: state.t,
    playing,
    from: compare.from,
    to: compare.to,
    speed: state.speed,
  });
  lab.dataset.t = String(Math.round(state.t));
  lab.dataset.playing = String(playing);
}

/** @param {string} id */
function select(id) {
  state.picked = true;
  if (id === state.selected) return;
  state.selected = id;
  state.dirty = true;
}

/* ---- doing ---- */

/** @param {string} id */
function nodeVerb(id) {
  const n = state.trace && view(state.trace, state.t).byId.get(id);
  if (!n) return '';
  return forkable() ? `${!n.up ? 'restart' : n.paused ? 'resume' : 'crash'} ${id}` : `inspect ${id}`;
}

/** @param {string} id */
function clickNode(id) {
  select(id);
  closeMenu(false);
  tip(null);
  const verb = nodeVerb(id);
  if (forkable()) addLine(verb);
  else showTab('node');
}

/** @param {string} a @param {string} b */
function linkVerb(a, b) {
  const v = view(state.trace, state.t),
    cut = v.cuts.has(`${a}>${b}`) || v.cuts.has(`${b}>${a}`);
  return `${cut ? 'heal' : 'cut'} ${a} ${b}`;
}

/** @param {string} a @param {string} b */
function clickLink(a, b) {
  tip(null);
  const verb = linkVerb(a, b);
  if (forkable()) addLine(verb);
}

/**
 * Adds a line to the script and runs it again. If earlier lines are still being simulated, they stay in the
 * script.
 * @param {string} line @param {number} [at] time of the line, by default the current moment
 */
async function addLine(line, at = state.t) {
  if (!forkable()) {
    toast('This file contains one run, which cannot be changed.');
    return;
  }
  const time = scriptTime(at),
    now = nanoseconds(time);
  settleNow();
  const script = withLine(state.wanted ?? state.trace.header.script, `at ${time} ${line}`),
    text = lasting(script, Math.max(state.t, now) + AFTERMATH_NS),
    isCompared = state.place === 'compare',
    protocols = compare.rows.map((row) => row.id);
  state.wanted = text;
  pushAddress(
    isCompared ? compareAddress({ script: text, protocols, t: now }) : simAddress({ script: text, t: now }),
  );
  const how = { t: now, keep: true },
    isDone = await (isCompared ? loadCompare(text, { ...how, protocols }) : load(text, how));
  if (isDone) {
    announce(`At ${time}: ${line}.`);
    play();
  }
}

/** Runs a script that the user has edited. @param {string} text */
async function runEdited(text) {
  settleNow();
  await load(text, { t: state.t, push: true, keep: true });
}

/**
 * Runs a script and shows it. Returns false if it fails, or if another one was started meanwhile.
 * @param {string} text
 * @param {{t:number|null, push?:boolean, keep?:boolean, expect?:string|null, fault?:string|null}} how `push`
 * makes it a change
 * that can be undone, `keep` keeps the diagram's window, `expect` is the expected hash
 * @returns {Promise<boolean>}
 */
async function load(text, { t, push = false, keep = false, expect = null, fault = null }) {
  const ticket = ++state.loading,
    run = waiting.begin();
  lab.setAttribute('aria-busy', 'true');
  try {
    const trace = await Trace.run(text, run);
    const at = t ?? firstMoment(trace);
    await trace.ensure(at, at);
    if (ticket !== state.loading || run.signal.aborted) return false;
    const { script: whole, hash } = trace.header,
      address = simAddress({ script: whole, hash, version: FORMAT, t: at, fault });
    if (text === DEFAULT_SCRIPT) examples.add(whole);
    if (push) pushAddress(address);
    else replaceAddress(address);
    state.warning =
      expect && expect !== hash
        ? `This link is for run ${expect}, but this version of the simulator gives run ${hash}. The run ` +
          'can differ from the original.'
        : null;
    state.fault = fault;
    state.place = 'sim';
    show(trace, at, keep);
    script.show(whole, null);
    return true;
  } catch (error) {
    if (ticket !== state.loading || run.signal.aborted) return false;
    const { message, line = 0 } = /** @type {LabError} */ (error);
    script.show(text, { message, line });
    if (error instanceof LabError) showTab('script');
    toast(line ? `Line ${line}: ${message}` : message);
    return false;
  } finally {
    if (ticket === state.loading) loaded();
    run.end();
  }
}

/** Called when no simulation is under way any more. */
function loaded() {
  state.wanted = null;
  lab.removeAttribute('aria-busy');
  // If the simulation has failed, the address must name the run that is shown.
  settle();
}

/**
 * Runs a script with several protocols.
 * @param {string} text @param {{protocols:string[], t:number|null, push?:boolean}} how
 * @returns {Promise<boolean>}
 */
async function loadCompare(text, { protocols, t, push = false }) {
  const ticket = ++state.loading,
    run = waiting.begin();
  lab.setAttribute('aria-busy', 'true');
  try {
    const known = PROTOCOLS.map((p) => p.id).filter((id) => protocols.includes(id));
    const lockstep = await Lockstep.run(text, known.length ? known : PROTOCOLS.map((p) => p.id), run);
    if (ticket !== state.loading || run.signal.aborted) return false;
    const first = lockstep.header.marks[0]?.t ?? 0,
      at = t ?? Math.max(0, first - PRELUDE_NS),
      fresh = state.place !== 'compare' || !compare.lockstep;
    enter('compare', lockstep);
    if (text === LOCKSTEP_SCRIPT) examples.add(text);
    const address = compareAddress({ script: text, protocols: lockstep.runs.map((run) => run.id), t: at });
    if (push) pushAddress(address);
    else replaceAddress(address);
    state.t = Math.max(0, Math.min(lockstep.until, at));
    state.playing = false;
    state.stopAt = null;
    compare.show(lockstep);
    if (fresh) compare.setWindow(at - FIRST_SPAN_NS * 0.1, at + FIRST_SPAN_NS * 1.4);
    transport.show(lockstep);
    lab.dataset.hash = lockstep.header.hash;
    state.dirty = true;
    return true;
  } catch (error) {
    if (ticket === state.loading && !run.signal.aborted) toast(/** @type {Error} */ (error).message);
    return false;
  } finally {
    if (ticket === state.loading) loaded();
    run.end();
  }
}

/**
 * @param {any} trace @param {number} t @param {boolean} keep true if the window of the diagram stays the same
 */
function show(trace, t, keep) {
  enter(state.place, trace);
  state.t = Math.max(trace.start, Math.min(trace.until, t));
  state.playing = false;
  state.stopAt = null;
  trace.onload = () => {
    spacetime.stale = true;
    state.dirty = true;
  };
  transport.show(trace);
  spacetime.show(trace, keep);
  if (!keep && isSchedule(trace.header.script)) spacetime.setWindow(0, trace.until);
  else if (!keep) spacetime.setWindow(t - FIRST_SPAN_NS * 0.12, t + FIRST_SPAN_NS * 0.88);
  spacetime.seen = state.t;
  story.key = '';
  drawVerdict(
    byId('verdict'),
    byId('chips'),
    trace,
    (at) => {
      pause();
      seek(at);
    },
    forkable(),
  );
  table.refresh();
  lab.dataset.hash = trace.header.hash;
  byId('hint').textContent = hint();
  state.dirty = true;
  if (trace.until < 120e9 && trace.header.events < 120_000) trace.ensure(0, trace.until);
}

/** Returns the instructions below the cluster. */
function hint() {
  if (forkable())
    return 'Click a node to crash it, or a link to cut it. Right-click or long press: all faults.';
  if (isSchedule(state.trace.header.script))
    return 'This run follows a schedule. The script lists every step.';
  return 'This file contains one run. To inject faults, run its script with synod lab.';
}

/** Returns the moment at which a run opens: shortly before it loses its leader. @param {any} trace */
function firstMoment(trace) {
  const [e] = elections(trace),
    first = trace.header.marks.find((/** @type {any} */ m) => m.kind !== 'leader');
  if (isSchedule(trace.header.script)) return trace.header.verdict.violations[0]?.t ?? 0;
  if (trace.header.protocol === SINGLE) return Math.max(0, (first?.t ?? 0) - DUEL_PRELUDE_NS);
  const at = e?.at ?? first?.t ?? 0;
  return Math.max(0, at - PRELUDE_NS);
}

/* ---- addresses ---- */

const DAMAGED =
  'This link is damaged: it names no run that can be read. The page shows its first example instead.';

/** @param {string} [place] shows the address's run in this view, so that undo never leaves the view */
async function navigate(place) {
  waiting.stop();
  keepAddress();
  closeMenu(false);
  if (openTimeless()) {
    pause();
    return;
  }
  const address = readAddress(location.hash);
  if ((place ?? address.place) === 'compare') {
    const first = address.script === null;
    if (
      (await loadCompare(address.script ?? LOCKSTEP_SCRIPT, {
        protocols: address.protocols,
        t: address.t,
      })) &&
      first
    )
      play(state.t + LOCKSTEP_PLAYS_NS);
    if (address.damaged) toast(DAMAGED);
    return;
  }
  const first = address.script === null,
    same = state.trace?.header.script === address.script;
  const { t, hash: expect, fault } = address;
  if (!(await load(address.script ?? DEFAULT_SCRIPT, { t, expect, fault }))) {
    if (!state.trace && !first) await load(DEFAULT_SCRIPT, { t: null });
    return;
  }
  if (address.damaged) state.warning = DAMAGED;
  else if (address.version !== null && address.version !== FORMAT)
    state.warning =
      `This link is for version ${address.version} of the trace format, and this version of Synod uses ` +
      `version ${FORMAT}. The run can differ from the original.`;
  if (first && !same) playFirst();
}

/** Plays the first run once, until a new leader is elected. */
function playFirst() {
  const [e] = elections(state.trace);
  // A narrow diagram follows the cursor. A wide one shows all of it.
  const end = innerWidth < 600 ? state.t + 700e6 : (e?.won ?? state.t + 1.5e9) + 350e6;
  spacetime.setWindow(state.t - 150e6, end);
  play(e ? e.won + CODA_NS : null);
}

/** Opens the run of an exported page. */
function openCarried() {
  const trace = Trace.embedded(JSON.parse(carried?.textContent ?? ''));
  show(trace, firstMoment(trace), false);
  script.show(trace.header.script, null);
  playFirst();
}

/* ---- the rest of the page ---- */

/** @param {string} name */
function showTab(name) {
  lab.dataset.tab = name;
  for (const other of TABS) {
    const on = other === name;
    byId(`tab-${other}`).setAttribute('aria-selected', String(on));
    byId(`tab-${other}`).tabIndex = on ? 0 : -1;
    byId(`panel-${other}`).hidden = !on;
  }
  table.refresh();
  state.dirty = true;
}

function tabs() {
  for (const name of TABS) {
    const tab = byId(`tab-${name}`);
    tab.addEventListener('click', () => showTab(name));
    tab.addEventListener('keydown', (/** @type {KeyboardEvent} */ e) => {
      const by = { ArrowRight: 1, ArrowLeft: -1 }[e.key];
      if (!by) return;
      const next = TABS[(TABS.indexOf(name) + by + TABS.length) % TABS.length];
      showTab(next);
      byId(`tab-${next}`).focus();
      e.preventDefault();
      e.stopPropagation();
    });
  }
}

async function copyLink() {
  settleNow();
  const refusal = state.place === 'verdicts' && (await verdicts.whyNoLink());
  if (refusal) return toast(refusal);
  try {
    await navigator.clipboard.writeText(location.href);
    const what = TIMELESS.includes(state.place) ? 'what you see here' : 'this run at this moment';
    toast(`The link is copied. It opens ${what}.`);
  } catch {
    toast('The browser does not allow copying. Copy the address from the address bar instead.');
  }
}

/** Returns the keys for the selected node. @returns {Record<string, () => void>} */
function onNode() {
  const menu = () => showMenu(state.selected, nodeRect(), nodeMenu(context(), state.selected));
  return { m: menu, ContextMenu: menu, c: () => clickNode(state.selected) };
}

function nodeRect() {
  return (
    byId('cluster')
      .querySelector(`[data-node="${CSS.escape(state.selected)}"] .disc`)
      ?.getBoundingClientRect() ?? new DOMRect(40, 40, 1, 1)
  );
}

async function open() {
  theme(() => {
    spacetime.recolour();
    compare.recolour();
  });
  tabs();
  byId('undo').addEventListener('click', undo);
  byId('redo').addEventListener('click', redo);
  onPast({
    changed: () => {
      put(byId('undo'), { 'aria-disabled': String(!canUndo()) });
      put(byId('redo'), { 'aria-disabled': String(!canRedo()) });
      followAddress();
    },
    undone: () => navigate(state.place),
  });
  byId('copy').addEventListener('click', copyLink);
  byId('keys').addEventListener('click', () => showHelp(byId('help')));
  document.querySelector('[data-skip]')?.addEventListener('click', (e) => {
    e.preventDefault();
    ring.focus(state.selected);
  });
  document.addEventListener('keydown', (e) =>
    onKey(e, {
      diagram: () => (state.place === 'compare' ? compare : spacetime),
      select: (id) => {
        select(id);
        ring.focus(id);
      },
      onNode,
    }),
  );
  keepDrawing(draw);
  if (carried) {
    document.querySelectorAll('.places, #copy, #undo, #redo').forEach((el) => {
      /** @type {HTMLElement} */ (el).hidden = true;
    });
    openCarried();
    draw();
    lab.dataset.ready = 'true';
    return;
  }
  window.addEventListener('popstate', () => {
    arrive();
    navigate();
  });
  request('/api/about')
    .then((about) => {
      if (about.live) byId('place-live').href = 'ui/';
    })
    .catch(() => {});
  arrive();
  await navigate();
  if (state.trace) draw();
  lab.dataset.ready = 'true';
}

open();
