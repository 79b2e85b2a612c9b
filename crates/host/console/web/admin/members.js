/** Changes of the leader and of the members. They make the same calls as `synod member`. */

import { change } from '../api.js';
import { fromArray, hex } from '../bytes.js';
import { actionButton, cli, option } from '../dialog.js';
import { h } from '../dom.js';
import { quorumWithout, votes } from '../health.js';
import { state } from '../state.js';
import { roleBadge } from '../views/cluster.js';
import { card, code, commandBox, note, notice, prose, row, table } from '../widgets.js';

/** @typedef {import('../state.js').Member} Member */
/** @typedef {import('../dialog.js').Action} Action */
/** @typedef {{name:string, peers:string, clients:string}} Addresses */

/** Number of attempts to remove a replaced member, and the pause between them. */
const REMOVALS_MAX = 20;
const REMOVAL_PAUSE_MS = 500;

export function membersCard() {
  const { members } = state.cluster;
  const actions = (/** @type {Member} */ member) =>
    row(
      member.status?.role === 'follower' &&
        votes(member) &&
        actionButton('Make leader', () => transfer(member)),
      member.status && member.part === 'learner' && actionButton('Promote', () => promotion(member)),
      actionButton('Replace', () => replacement(member)),
      actionButton('Remove', () => removal(member)),
    );
  const rows = members.map((member) => ({
    key: member.name,
    cells: [
      h('strong', {}, member.name),
      String(member.id),
      roleBadge(member),
      code(member.peers),
      members.length > 1 && actions(member),
    ],
  }));
  return card(
    'Members',
    [actionButton('Add a member', addition)],
    table(['Member', 'Id', 'Role', 'Peer address', 'Actions'], rows),
  );
}

/** @param {Member} member @returns {Action} */
const transfer = ({ id, name }) => ({
  title: `Make ${name} the leader?`,
  verb: 'Move the leader',
  done: 'The leader has handed over.',
  consequence: 'Writes pause for the moment of one election.',
  command: () => cli('move-leader', [], { to: name }),
  run: () => change('/v3/maintenance/transfer-leadership', { targetID: id, pass_on: true }),
});

/** @param {Member} member @returns {Action} */
const promotion = ({ id, name }) => ({
  title: `Let ${name} vote?`,
  verb: 'Promote',
  done: `${name} votes.`,
  consequence: 'It then counts for the majority. It must have caught up.',
  command: () => cli('member promote', [name]),
  run: () => change('/v3/cluster/member/promote', { ID: id }),
});

/** @param {Member} member */
function leaving(member) {
  const own =
    member.id === state.cluster['view-of'].id ? ' This console runs on it: continue on another member.' : '';
  return (
    `${member.name} stops, and its data directory can never be used again. ` +
    `${quorumWithout(state.cluster, member)}${own}`
  );
}

/** @param {Member} member @returns {Action} */
const removal = (member) => ({
  title: `Remove ${member.name}?`,
  verb: 'Remove',
  done: `${member.name} is removed.`,
  confirmation: member.name,
  consequence: leaving(member),
  command: () => cli('member remove', [member.name]),
  run: () => change('/v3/cluster/member/remove', { ID: member.id }),
});

/** @returns {Action} */
const addition = () => ({
  title: 'Add a member',
  verb: 'Add',
  consequence: 'You get the command that starts it. It votes as soon as it has caught up.',
  fields: [
    {
      name: 'name',
      label: 'Name',
      required: true,
      value: `n${Math.max(...state.cluster.members.map(({ id }) => id)) + 1}`,
    },
    { name: 'peers', label: 'Address for the other members', required: true, placeholder: '10.0.0.4:2380' },
    { name: 'clients', label: 'Address for clients', required: true, placeholder: '10.0.0.4:2379' },
  ],
  command: ({ name, peers, clients }) =>
    cli('member add', [peers || 'HOST:PORT'], { name, 'client-address': clients }),
  run: async ({ name, peers, clients }) => instructions((await add({ name, peers, clients }, {})).command),
});

/**
 * The successor is added first, so nothing is lost if that is refused.
 * @param {Member} member @returns {Action}
 */
const replacement = (member) => ({
  title: `Replace ${member.name}?`,
  verb: 'Replace',
  confirmation: member.name,
  consequence:
    `${leaving(member)} ` + `You get the command that starts an empty successor with its name and addresses.`,
  command: () => cli('member replace', [member.name]),
  async run() {
    const { command, namesakes } = await add(member, {
      replaces: true,
      isLearner: member.started && member.part === 'learner',
    });
    try {
      // An interrupted replacement may have left another successor.
      for (const id of new Set([String(member.id), ...namesakes])) await removeReplaced(id);
    } catch (/** @type {any} */ error) {
      return instructions(
        command,
        notice(
          'bad',
          `The successor is added, but the old member may remain. ${error.message}`,
          'Look at the members, and remove one of the two before you continue.',
        ),
      );
    }
    return instructions(command);
  },
});

/**
 * Repeats a removal while the addition still completes. Ids are never reused, so that is safe.
 * @param {string} ID
 */
async function removeReplaced(ID) {
  for (let attempt = 1; ; attempt++) {
    const error = await change('/v3/cluster/member/remove', { ID }).then(
      () => null,
      (error) => error,
    );
    if (!error || error.status === 404) return;
    if (error.status || attempt === REMOVALS_MAX) throw error;
    await new Promise((resume) => setTimeout(resume, REMOVAL_PAUSE_MS));
  }
}

/**
 * Adds a member. The cluster gets only the digest of the token that admits it.
 * @param {Addresses} added @param {object} options
 */
async function add(added, options) {
  if (!crypto.subtle)
    throw new Error('Without TLS, a browser cannot create the member’s token. Use the command.');
  const { name, peers, clients } = added,
    { cluster, protocol, members: known } = state.cluster;
  const token = crypto.getRandomValues(new Uint8Array(32));
  const token_digest = btoa(fromArray(new Uint8Array(await crypto.subtle.digest('SHA-256', token))));
  /** @type {{member:any, members:any[]}} */
  const { member, members } = await change('/v3/cluster/member/add', {
    name,
    peerURLs: [`http://${peers}`],
    client_address: clients,
    token_digest,
    ...options,
  });
  const entry = (/** @type {Addresses} */ one) => `${one.name}=${[one.peers, one.clients].filter(Boolean)}`;
  const settings = {
    name,
    'data-dir': `${name.replaceAll('/', '_')}-${member.ID}.data`,
    token: hex(fromArray(token)),
    cluster,
    protocol,
    join: entry(added),
  };
  const others = known
    .filter((other) => other.started && other.name !== name)
    .map((other) => ['member', entry(other)]);
  return {
    command: [
      'synod serve',
      ...[...Object.entries(settings), ...others].flatMap(([flag, value]) => option(flag, value)),
    ].join(' '),
    namesakes: members
      .filter((other) => other.peerURLs?.[0] === member.peerURLs[0] && other.ID !== member.ID)
      .map((other) => other.ID),
  };
}

/** @param {string} command @param {Node} [warning] */
function instructions(command, warning) {
  return h(
    'div',
    { class: 'stack', key: 'start', id: 'start-command' },
    warning,
    h(
      'p',
      {},
      'Start it on its machine, with an empty data directory. The token is shown only now. Keep it secret.',
    ),
    commandBox(command),
    note(
      ...prose(
        'Add the options that the other members have, such as `--config`, ' +
          'certificates or `--peer-secret-file`.',
      ),
    ),
  );
}
