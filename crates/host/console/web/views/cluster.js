/** The cluster: its health, its findings and its members. */

import { h, s } from '../dom.js';
import { count, duration, number, size, time } from '../format.js';
import { TONES, healthOf, isLinked, lagOf, leaderOf } from '../health.js';
import { host } from '../host.js';
import { sourcesInUse } from '../keys/sources.js';
import { address, state } from '../state.js';
import { badge, facts, link, note, notice, prose, sign } from '../widgets.js';

/** @typedef {import('../state.js').Member} Member */
/** @typedef {import('../keys/sources.js').Usage} Usage */

const RING_RADIUS = 72;
const NODE_RADIUS = 21;
/** Pause between two counts of the keys. */
const COUNT_MS = 10_000;

/** @type {import('../views.js').View} */
export function cluster() {
  const left = new AbortController();
  /** @type {Usage[]|undefined} */ let used;

  async function load() {
    const found = [];
    for await (const usage of sourcesInUse(left.signal)) found.push(usage);
    used = found;
  }
  return { load, draw: () => draw(used), close: () => left.abort(), everyMs: COUNT_MS };
}

/** @param {Usage[]} used */
function keyCounts(used) {
  const line = (/** @type {Usage} */ { source: { name, title }, keys, more }) => {
    const amount = keys === undefined ? 'some' : `${more ? 'over ' : ''}${number(keys)}`;
    return h('div', {}, link(address('keys', { space: name }), `${amount} in ${title.split(' ')[0]}`));
  };
  return h('div', { id: 'key-counts' }, ...(used.length ? used.map(line) : [link('#keys', 'none found')]));
}

/** @param {Usage[]} [used] */
function draw(used) {
  const { members, protocol, 'view-of': viewer, 'time-ms': now } = state.cluster;
  const { tone, word, rest } = healthOf(state.cluster);
  const leader = leaderOf(state.cluster);
  const status = leader?.status ?? members.find(({ status }) => status)?.status;
  const backup = Math.max(0, ...members.map(({ status }) => status?.backup?.['last-ms'] ?? 0));
  const summary = h(
    'div',
    { class: 'stack' },
    h(
      'div',
      { class: 'verdict', role: 'status' },
      sign(tone),
      h('h1', { id: 'health' }, `${word}: `, h('span', {}, rest)),
    ),
    note(`As ${viewer.name} sees it at ${time(now)}.`),
    status &&
      facts({
        Leader: link('#elections', leader ? `${leader.name}, term ${status.term}` : 'none'),
        Protocol: protocol,
        Keys: used ? keyCounts(used) : '…',
        'etcd revision': number(status.revision),
        Alarms: [...new Set(members.flatMap(({ status }) => status?.alarms ?? []))].join(', ') || 'none',
        'Last backup': link('#admin', backup ? `${duration(now - backup)} ago` : 'none known'),
      }),
  );
  return [
    h(
      'section',
      { class: `card hero ${tone}`, key: 'hero', 'data-leader': leader?.name ?? '' },
      summary,
      ring(members),
    ),
    ...state.cluster.diagnosis.findings.map(findingNotice),
    h('div', { class: 'members', key: 'members' }, ...members.map(memberCard)),
  ];
}

/** @param {import('../state.js').Finding} finding @param {number} rank */
function findingNotice({ code, severity, group, title, evidence, remedy }, rank) {
  return h(
    'div',
    { key: `finding ${rank}`, 'data-finding': code },
    notice(
      TONES[severity],
      title,
      h('p', {}, group > 1 && badge(`group ${group}`), ' ', ...prose(evidence).map(linked)),
      h('p', {}, ...prose(remedy).map(linked)),
    ),
  );
}

/** Links a command that shows sagas to the same view of the console. @param {string|HTMLElement} part */
function linked(part) {
  const command =
    /^synod saga (?:show (?<id>s\d+)|list --state (?<state>\w+)(?: --service (?<service>\S+))?)$/;
  const filter = typeof part !== 'string' && command.exec(part.textContent)?.groups;
  return filter ? link(address('sagas', filter), part) : part;
}

/** @param {Member} member */
export function roleBadge({ missing, status, started }) {
  if (missing === 'busy') return badge('not asked', 'warning');
  if (!status) return badge(started ? 'unreachable' : 'not started', 'bad');
  return badge(status.role, status.role === 'leader' ? 'info' : status.ready ? 'plain' : 'warning');
}

/** @param {Member} member */
function memberCard(member) {
  const { id, name, status, clients, peers } = member;
  return h(
    'section',
    { class: 'card', key: id, 'data-member': name },
    h('div', { class: 'heading' }, h('h2', {}, name), roleBadge(member)),
    host.controls?.(name),
    facts({ ...(status && figures(member)), 'Client address': clients, 'Peer address': peers }),
  );
}

/** @param {Member} member */
function figures(member) {
  const { disk, integrity, certificates, version, 'client-connections': connections } = member.status;
  const lag = lagOf(state.cluster, member);
  const left =
    Math.min(...certificates.map((/** @type {any} */ one) => one['expires-ms'])) - state.cluster['time-ms'];
  return {
    Lag: lag ? count(lag, 'entry', 'entries') : 'none',
    'State on disk':
      size(disk['state-bytes']) + (disk['quota-bytes'] ? ` of ${size(disk['quota-bytes'])}` : ''),
    'Free disk space': size(disk['free-bytes']),
    Repairs: integrity.repairing ? 'in progress' : integrity.repairs ? number(integrity.repairs) : 'none',
    Certificates: !certificates.length ? 'none' : left > 0 ? `expire in ${duration(left)}` : 'not valid',
    Connections: number(connections),
    Version: version,
  };
}

/** Draws the members and their links, with the symbols of the laboratory. @param {Member[]} members */
function ring(members) {
  const radius = members.length > 1 ? RING_RADIUS : 0;
  const places = members
    .map((_, i) => (2 * Math.PI * i) / members.length)
    .map((angle) => [radius * Math.sin(angle), -radius * Math.cos(angle)]);
  const links = members.flatMap((a, i) =>
    members.slice(0, i).map(
      (b, j) =>
        (a.status || b.status) &&
        s('path', {
          d: `M${places[i]}L${places[j]}`,
          pathLength: 10,
          class: isLinked(a, b) ? 'link' : 'link cut',
        }),
    ),
  );
  const nodes = members.map(({ id, name, status }, i) =>
    s(
      'g',
      { class: `node ${status?.role ?? 'down'}`, transform: `translate(${places[i]})` },
      s('title', {}, name),
      status?.role === 'leader' && s('circle', { r: NODE_RADIUS + 5 }),
      s('circle', { r: NODE_RADIUS }),
      !status && s('path', { d: 'M15-27l10 10m0-10l-10 10' }),
      s('text', { y: 5 }, name.length <= 4 ? name : `…${name.slice(-3) || id}`),
    ),
  );
  const bottom = Math.max(...places.map(([, y]) => y));
  return s(
    'svg',
    {
      class: 'ring',
      viewBox: `-102 ${-radius - 30} 204 ${radius + bottom + 60}`,
      role: 'img',
      'aria-label': 'The members and their links',
    },
    ...links,
    ...nodes,
  );
}
