/** Users, roles and their permissions. */

import { change, read } from '../api.js';
import { label, prefixEnd, shellWord, utf8 } from '../bytes.js';
import { actionButton, cli } from '../dialog.js';
import { h } from '../dom.js';
import { host } from '../host.js';
import { address, state } from '../state.js';
import { card, empty, muted, notice, pager, prose, row, table } from '../widgets.js';

/** @typedef {import('../dialog.js').Action} Action */

/** Number of users, and of roles, on a page. */
const PAGE = 20;
/** Scopes that distinguish reading from writing. The first two have keys. */
const TYPED = ['store', 'keyspace', 'transactions', 'sagas'];
/** @type {Record<string, string>} */
const ACCESS = { READ: 'read', WRITE: 'write', READWRITE: 'read and write' };
const PASSWORD = {
  name: 'password',
  label: 'Password',
  type: 'password',
  required: true,
  autocomplete: 'new-password',
};

export class Users {
  /**
   * @type {{users:Map<string, string[]>, roles:Map<string, any[]>, names:string[],
   * hasMore:boolean}|undefined}
   */
  loaded;

  /** @param {number} page */
  constructor(page) {
    this.page = page;
  }

  async load() {
    const [{ users: userNames = [] }, { roles: names = [] }] = await Promise.all([
      read('auth/user/list'),
      read('auth/role/list'),
    ]);
    const [from, users, roles] = [this.page * PAGE, new Map(), new Map()];
    for (const name of userNames.slice(from, from + PAGE))
      users.set(name, (await read('auth/user/get', { name })).roles ?? []);
    for (const role of names.slice(from, from + PAGE)) {
      const { perm = [], scoped_perm = [] } = await read('auth/role/get', { role });
      roles.set(role, [...perm, ...scoped_perm]);
    }
    this.loaded = { users, roles, names, hasMore: Math.max(userNames.length, names.length) > from + PAGE };
  }

  draw() {
    if (!this.loaded) return [];
    const { users, roles, names, hasMore } = this.loaded;
    return [
      card(
        'Users',
        [actionButton('Create a user', newUser)],
        !state.cluster.login.required &&
          notice(
            'warning',
            'Authentication is disabled: every client may do everything.',
            ...prose('`synod auth --help` shows how to enable it.'),
          ),
        users.size
          ? table(
              ['User', 'Roles', 'Actions'],
              [...users].map(([name, has]) => userRow(name, has, names)),
            )
          : empty('No users', 'A user has a password and roles.'),
      ),
      card(
        'Roles',
        [actionButton('Create a role', newRole)],
        roles.size
          ? table(['Role', 'Permissions', 'Actions'], [...roles].map(roleRow))
          : empty('No roles', 'A role has permissions. The role `root` has all of them.'),
      ),
      pager(this.page > 0 && '#admin', hasMore && address('admin', { page: this.page + 1 })),
    ];
  }
}

/** @param {string} text @param {() => Action} revocation */
const chip = (text, revocation) =>
  h(
    'span',
    { class: 'chip', key: text },
    text,
    actionButton('×', revocation, { 'aria-label': `Revoke ${text}` }),
  );

/** @param {string} name */
const ifOwn = (name) => (name === state.cluster.login.user ? ' That is your own user.' : '');

/** @param {string} name @param {string[]} has @param {string[]} all */
function userRow(name, has, all) {
  const choices = [...all.filter((role) => role !== 'root'), 'root'].filter((role) => !has.includes(role));
  const roles = has.map((role) =>
    chip(role, () => ({
      title: `Revoke the role ${role} from ${name}?`,
      verb: 'Revoke',
      isDestructive: true,
      consequence: `The user loses its permissions at once.${ifOwn(name)}`,
      command: () => cli('user revoke-role', [name, role]),
      run: () => change('/v3/auth/user/revoke', { name, role }),
    })),
  );
  const actions = row(
    choices.length > 0 &&
      actionButton('Grant a role', () => ({
        title: `Grant a role to ${name}`,
        verb: 'Grant',
        consequence: 'The user gets its permissions at once. The role `root` may do everything.',
        fields: [{ name: 'role', label: 'Role', choices }],
        command: ({ role }) => cli('user grant-role', [name, role]),
        run: ({ role }) => change('/v3/auth/user/grant', { user: name, role }),
      })),
    actionButton('Password', () => ({
      title: `Change the password of ${name}`,
      verb: 'Change',
      isDestructive: true,
      fields: [PASSWORD],
      consequence: `Clients with the old password or its tokens are refused at once.${ifOwn(name)}`,
      command: () => cli('user passwd', [name], { 'password-file': 'FILE' }),
      run: ({ password }) => change('/v3/auth/user/changepw', { name, password }),
    })),
    actionButton('Delete', () => ({
      title: `Delete the user ${name}?`,
      verb: 'Delete',
      isDestructive: true,
      consequence: `Its clients are refused at once. Their keys stay.${ifOwn(name)}`,
      command: () => cli('user delete', [name]),
      run: () => change('/v3/auth/user/delete', { name }),
    })),
  );
  return {
    key: `user ${name}`,
    cells: [h('strong', {}, name), has.length ? row(...roles) : muted('none'), actions],
  };
}

/** @param {[string, any[]]} entry */
function roleRow([role, permissions]) {
  const [key, name] = [`role ${role}`, h('strong', {}, role)];
  if (role === 'root') return { key, cells: [name, 'all, and administration', ''] };
  const actions = row(
    actionButton('Grant a permission', () => grant(role)),
    actionButton('Delete', () => ({
      title: `Delete the role ${role}?`,
      verb: 'Delete',
      isDestructive: true,
      consequence: 'All users with this role lose its permissions at once.',
      command: () => cli('role delete', [role]),
      run: () => change('/v3/auth/role/delete', { role }),
    })),
  );
  return {
    key,
    cells: [
      name,
      permissions.length ? row(...permissions.map((one) => permissionChip(role, one))) : muted('none'),
      actions,
    ],
  };
}

/** @param {string} role @param {any} permission */
function permissionChip(role, { permType = 'READ', ...subject }) {
  const scope = (subject.scope ?? 'STORE').toLowerCase().replace('_', '-');
  const [key, end] = [atob(subject.key ?? ''), atob(subject.range_end ?? '')];
  const prefix = end === '\0' && key <= '\0' ? '' : end === prefixEnd(key) ? key : null;
  const keys = prefix !== null ? `${label(prefix)}*` : end ? `${label(key)} to ${label(end)}` : label(key);
  const text =
    [scope, subject.name, keys].filter(Boolean).join(' ') +
    (TYPED.includes(scope) ? `: ${ACCESS[permType]}` : '');
  const options =
    prefix !== null
      ? { prefix: { bytes: prefix } }
      : { [scope === 'coordinator' ? 'for-cluster' : 'only']: key && { bytes: key } };
  // Only etcd's clients name other ranges.
  const command = () =>
    end && prefix === null
      ? `etcdctl --endpoints ${host.endpoint()} role revoke-permission ` +
        `${end === '\0' ? '--from-key ' : ''}-- ${[utf8(role), key, end]
          .filter((word) => word !== '\0')
          .map(shellWord)
          .join(' ')}`
      : cli('role revoke', [role, scope, subject.name].filter(Boolean), options);
  return chip(text, () => ({
    title: `Revoke “${text}” from ${role}?`,
    verb: 'Revoke',
    isDestructive: true,
    consequence: 'All users with this role lose the permission at once.',
    command,
    run: () => change('/v3/auth/role/revoke', { role, ...subject }),
  }));
}

/** @returns {Action} */
const newUser = () => ({
  title: 'Create a user',
  verb: 'Create',
  consequence: 'The user has no permissions until you grant a role.',
  fields: [{ name: 'name', label: 'Name', required: true }, PASSWORD],
  command: ({ name }) => cli('user create', [name || 'NAME'], { 'password-file': 'FILE' }),
  run: ({ name, password }) => change('/v3/auth/user/add', { name, password }),
});

/** @returns {Action} */
const newRole = () => ({
  title: 'Create a role',
  verb: 'Create',
  consequence: 'The role has no permissions until you grant some.',
  fields: [{ name: 'name', label: 'Name', required: true }],
  command: ({ name }) => cli('role create', [name || 'NAME']),
  run: ({ name }) => change('/v3/auth/role/add', { name }),
});

/** @param {string} scope */
const hasKeys = (scope) => TYPED.slice(0, 2).includes(scope);

/** @param {string} role @returns {Action} */
const grant = (role) => ({
  title: `Grant a permission to ${role}`,
  verb: 'Grant',
  consequence:
    'It replaces a permission for the same keys. Participants and events are always granted in full.',
  fields: [
    { name: 'scope', label: 'Scope', choices: [...TYPED, 'approval', 'participant', 'events', 'backups'] },
    { name: 'name', label: 'Name, for a keyspace, step or participant' },
    { name: 'prefix', label: 'Prefix, for the store or a keyspace', placeholder: 'all keys' },
    { name: 'access', label: 'Access', choices: ACCESS },
  ],
  command: ({ scope, name, prefix, access }) =>
    cli('role grant', [role, scope, name].filter(Boolean), {
      prefix: hasKeys(scope) && { bytes: utf8(prefix) },
      read: TYPED.includes(scope) && access !== 'WRITE',
      write: TYPED.includes(scope) && access !== 'READ',
    }),
  run({ scope, name, prefix, access }) {
    if (prefix && !hasKeys(scope)) throw new Error('This scope has no keys. Leave the prefix empty.');
    // etcd has no empty key.
    const keys = hasKeys(scope) && {
      key: btoa(utf8(prefix) || (scope === 'store' ? '\0' : '')),
      range_end: btoa(prefixEnd(utf8(prefix))),
    };
    return change('/v3/auth/role/grant', {
      name: role,
      perm: {
        scope: scope.toUpperCase(),
        name,
        permType: TYPED.includes(scope) ? access : 'READWRITE',
        ...keys,
      },
    });
  },
});
