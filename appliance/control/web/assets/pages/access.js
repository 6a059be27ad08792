// Who may log in to a target: its list of initiators, and CHAP.
import { change, seg, targetPath } from '../api.js';
import { ask, h, newSecret } from '../ui.js';

/** @typedef {Schema<'Target'>} Target */

/**
 * @param {string} target
 * @param {string} initiator
 */
const entryPath = (target, initiator) => `${targetPath(target)}/allow/${seg(initiator)}`;

/**
 * @param {{name: string, restricted: boolean}} target
 * @param {string} [value] the initiator that the form proposes
 */
export function allow({ name, restricted }, value) {
  const hint = 'On Linux it is in /etc/iscsi/initiatorname.iscsi.';
  ask({
    title: 'Allow an initiator',
    verb: 'Allow',
    about: `It may use all LUNs of ${name}.${restricted ? '' : ' With the first one, all others are shut out.'}`,
    fields: [{ name: 'initiator', label: "Initiator's name", value, required: true, hint }],
    act: async ({ initiator }) => {
      await change('PUT', entryPath(name, initiator));
      return `${initiator} may log in`;
    },
  });
}

/** @param {Target} t */
export function disallow(t) {
  ask({
    title: 'Remove an initiator',
    verb: 'Remove',
    danger: true,
    fields: [{ name: 'initiator', label: 'Initiator', type: 'select', options: t.allow?.map((a) => [a, a]) }],
    act: async ({ initiator }) => {
      await change('DELETE', entryPath(t.name, initiator));
      return `${initiator} is off the list`;
    },
  });
}

/**
 * spaceWarning points to what a paste often adds. A secret is sent as it is typed.
 * @param {string} secret
 */
export function spaceWarning(secret) {
  return (
    secret !== secret.trim() && h('p', { class: 'notice' }, 'The secret begins or ends with a space, which counts.')
  );
}

/**
 * @param {Pick<Target, 'name' | 'chap'>} t
 * @param {string} [path] of the host or group that manages the target
 */
export function setCHAP(t, path = targetPath(t.name)) {
  const sides = [
    ['', 'the initiators'],
    ['mutual', 'the target (mutual CHAP)'],
  ];
  ask({
    title: 'Set CHAP',
    verb: 'Set',
    about: `Hosts need these at their next login to ${t.name}. The secret cannot be shown again.`,
    fields: [
      t.chap && { name: 'side', label: 'Credentials of', type: 'select', options: sides },
      { name: 'user', label: 'User', required: true },
      ...newSecret('secret', 'Secret', '12 characters or more; some initiators take 16 at most.'),
    ],
    preview: (v) => spaceWarning(v.secret),
    act: async ({ side, user, secret }) => {
      await change('PUT', `${path}/chap`, { user, secret, mutual: Boolean(side) });
      return 'CHAP is set';
    },
  });
}

/**
 * @param {Pick<Target, 'name' | 'chap'>} t
 * @param {string} [path] of the host or group that manages the target
 */
export function removeCHAP(t, path = targetPath(t.name)) {
  ask({
    title: 'Remove CHAP',
    verb: 'Remove',
    danger: true,
    about: `Without CHAP, ${t.name} asks for no secret.`,
    fields: [t.chap?.mutualUser && { name: 'mutual', type: 'check', label: 'Remove only mutual CHAP' }],
    act: async (/** @type {{mutual?: boolean}} */ { mutual }) => {
      await change('PUT', `${path}/chap`, { remove: true, mutual });
      return `${mutual ? 'Mutual ' : ''}CHAP is removed`;
    },
  });
}

/** @param {Target['chap']} chap */
export function chapText(chap) {
  const mutual = chap?.mutualUser ? `, mutual as ${chap.mutualUser}` : '';
  return chap ? `user ${chap.user}${mutual}` : 'no';
}
