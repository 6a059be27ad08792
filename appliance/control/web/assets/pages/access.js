// Who may log in to a target: its list of initiators, and CHAP.
import { change, seg, targetPath } from '../api.js';
import { ask, h, newSecret } from '../ui.js';
import { askBeforeForce } from './force.js';

/** @typedef {Schema<'Target'>} Target */

/**
 * @param {string} target
 * @param {string} initiator
 * @param {boolean} force
 */
const entryPath = (target, initiator, force) => `${targetPath(target)}/allow/${seg(initiator)}?force=${force}`;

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
    act: ({ initiator }, form) =>
      askBeforeForce({ title: 'Allow an initiator', verb: 'Allow anyway', form }, async (force) => {
        await change('PUT', entryPath(name, initiator, force));
        return `${initiator} may log in`;
      }),
  });
}

/** @param {Target} t */
export function restrict(t) {
  ask({
    title: 'Restrict access',
    verb: 'Restrict',
    about: `Only the initiators that use ${t.name} now keep their access. Allow hosts that are off afterwards.`,
    act: async () => {
      /** @type {Target} */
      const restricted = await change('POST', `${targetPath(t.name)}/restrict`);
      return `${t.name} admits ${restricted.allow?.join(', ')}`;
    },
  });
}

/** @param {Schema<'Session'>} s */
export function endSession({ initiator, target, node }) {
  ask({
    title: 'End sessions',
    verb: 'End',
    danger: true,
    about: `The sessions of ${initiator} with ${target} on ${node} end. While it is allowed, it can log in again.`,
    act: async () => {
      await change('POST', '/sessions/end', { initiator, target, node });
      return `The sessions of ${initiator} have ended`;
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
    act: ({ initiator }, form) =>
      askBeforeForce({ title: 'Remove an initiator', verb: 'Remove anyway', form }, async (force) => {
        await change('DELETE', entryPath(t.name, initiator, force));
        return `${initiator} is off the list`;
      }),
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
    about: `Hosts need these to log in to ${t.name}. The secret cannot be shown again.`,
    fields: [
      t.chap && { name: 'side', label: 'Credentials of', type: 'select', options: sides },
      { name: 'user', label: 'User', required: true },
      ...newSecret('secret', 'Secret', '12 characters or more; some initiators take 16 at most.'),
      { name: 'keep', type: 'check', label: 'Let current sessions continue until their next login' },
    ],
    preview: (v) => spaceWarning(v.secret),
    act: ({ side, user, secret, keep }, form) => {
      const loss = 'The sessions of all hosts end, and the hosts need the new secret to log in again.';
      return askBeforeForce({ title: 'Set CHAP', verb: 'Set anyway', loss, form }, async (force) => {
        const sessions = { force: force || undefined, keepSessions: Boolean(keep) || undefined };
        await change('PUT', `${path}/chap`, { user, secret, mutual: Boolean(side), ...sessions });
        return 'CHAP is set';
      });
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
