// Who may log in to a target: its list of initiators, and CHAP.
import { change, targetPath, seg } from './api.js';
import { ask, newSecret } from './ui.js';

const entry = (t, initiator) => `${targetPath(t.name)}/allow/${seg(initiator)}`;

export const allow = (t, value) => ask({
  title: 'Allow an initiator', verb: 'Allow',
  about: `It may use all LUNs of ${t.name}.${t.restricted ? '' : ' With the first one, all others are shut out.'}`,
  fields: [{ name: 'initiator', label: 'Initiator\'s name', value, required: true,
    hint: 'On Linux it is in /etc/iscsi/initiatorname.iscsi.' }],
  act: async ({ initiator }) => { await change('PUT', entry(t, initiator)); return `${initiator} may log in`; },
});

export const disallow = (t) => ask({
  title: 'Remove an initiator', verb: 'Remove', danger: true,
  fields: [{ name: 'initiator', label: 'Initiator', type: 'select', options: t.allow.map((a) => [a, a]) }],
  act: async ({ initiator }) => { await change('DELETE', entry(t, initiator)); return `${initiator} is off the list`; },
});

export const setCHAP = (t) => ask({
  title: 'Set CHAP', verb: 'Set',
  about: `Hosts need these at their next login to ${t.name}. The secret cannot be shown again.`,
  fields: [
    t.chap && { name: 'side', label: 'Credentials of', type: 'select',
      options: [['', 'the initiators'], ['mutual', 'the target (mutual CHAP)']] },
    { name: 'user', label: 'User', required: true },
    ...newSecret('secret', 'Secret', '12 characters or more; some initiators take 16 at most.')],
  act: async ({ side, user, secret }) => {
    await change('PUT', `${targetPath(t.name)}/chap`, { user, secret, mutual: Boolean(side) });
    return 'CHAP is set';
  },
});

export const removeCHAP = (t) => ask({
  title: 'Remove CHAP', verb: 'Remove', danger: true, about: `Without CHAP, ${t.name} asks for no secret.`,
  fields: [t.chap.mutualUser && { name: 'mutual', type: 'check', label: 'Remove only mutual CHAP' }],
  act: async ({ mutual }) => {
    await change('PUT', `${targetPath(t.name)}/chap`, { remove: true, mutual });
    return `${mutual ? 'Mutual ' : ''}CHAP is removed`;
  },
});
