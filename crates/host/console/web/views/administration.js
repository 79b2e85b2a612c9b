/** Administration: members, backups, users and roles. */

import { backupCard } from '../admin/backup.js';
import { membersCard } from '../admin/members.js';
import { Users } from '../admin/users.js';
import { isAdministrator } from '../state.js';
import { empty, heading } from '../widgets.js';

/** @type {import('../views.js').View} */
export function administration({ page }) {
  const users = new Users(Number(page) || 0);
  return {
    everyMs: 15_000,
    load: async () => isAdministrator() && users.load(),
    draw: () => [
      heading('Administration'),
      ...(isAdministrator()
        ? [membersCard(), backupCard(), ...users.draw()]
        : [empty('Only for administrators', 'Log in as a user with the role `root`.')]),
    ],
  };
}
