// The clusters with which this one is paired.
import { admin, change, get, poll, seg } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, dialog, facts, fill, h, problem, refill, section, table, toast, when } from '../ui.js';
import { copyable } from './command.js';
import { askBeforeForce } from './force.js';
import { listOf } from './replica-words.js';

/** @typedef {Schema<'Site'>} Site */
/** @typedef {import('../ui.js').Values} Values */

const pathOf = (/** @type {Site} */ s) => `/sites/${seg(s.name)}`;

/** @type {Site[]} those that the page shows */
let shown = [];

/**
 * The node asks each site whether it answers, which takes seconds if one is cut off.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Site[]>}
 */
const readSites = async (signal) => (await get('/sites', { signal, patient: true })) ?? [];

export const knownSites = async () => (shown.length ? shown : readSites());

/**
 * @param {HTMLElement} place
 * @param {AbortSignal} signal
 */
export function showSites(place, signal) {
  const notes = h('div', {});
  const body = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  const actions = admin() && [
    button('Create a token …', makeToken, { key: 'token' }),
    button('Pair with a token …', pair, { key: 'pair' }),
  ];
  place.append(notes, section('Sites', actions, body));
  const load = async () => {
    shown = await readSites(signal);
    const heads = ['Site', 'Link', 'Allowed destinations', 'Replicas', ''];
    const empty = 'No site is paired. Create a token on one cluster, and use it to pair the other cluster.';
    refill(body, table('Sites', heads, shown.map(siteRow), empty));
  };
  poll(10000, signal, load, (e) => fill(notes, e && problem(e)));
}

/** @param {Site} s */
function siteRow(s) {
  const state = s.problem ? ['bad', 'Unreachable'] : ['good', 'Reachable'];
  const remarks = [s.problem, ...(s.warnings ?? [])].map((text) => text && h('small', {}, sentence(text)));
  const buttons = [
    button('Change …', () => changeSite(s), { key: `change ${s.name}` }),
    button('Remove …', () => remove(s), { kind: 'danger', key: `remove ${s.name}` }),
  ];
  return [
    [h('strong', { title: `key ${s.fingerprint}` }, s.name), h('small', {}, s.addresses?.join(', '))],
    [h('span', { class: `pill ${state[0]}` }, state[1]), remarks],
    [s.allow?.join(', ') || 'nothing', s.keep && h('small', {}, `retention ${s.keep}`)],
    s.replicas?.join(', ') || '–',
    admin() && h('span', { class: 'row-buttons' }, buttons),
  ];
}

const nameField = { name: 'name', label: 'Name of the other site', required: true, hint: 'such as north' };

const ownAddressesField = {
  name: 'address',
  label: 'Addresses of this site',
  type: 'textarea',
  hint: 'Where the other site connects: HOST or HOST:PORT, one per line. Default: the addresses of the nodes.',
};

/** @param {Partial<Site>} s */
const ruleFields = (s) => [
  {
    name: 'allow',
    label: 'Allowed destinations',
    type: 'textarea',
    value: s.allow?.join('\n'),
    hint: 'VOLUME or VOLUME/FOLDER at this site, one per line. Leave empty to allow no incoming replication.',
  },
  { name: 'keep', label: 'Default retention', value: s.keep, hint: 'such as 24 hourly, 7 daily' },
];

/** @param {Values} v */
const requestOf = (v) => ({ name: v.name, allow: listOf(v.allow), keep: v.keep, addresses: listOf(v.address) });

/**
 * @param {Site} s
 * @param {string} done
 */
function report(s, done) {
  for (const warning of s.warnings ?? []) toast(warning);
  return `Site ${s.name} is ${done}`;
}

function makeToken() {
  ask({
    title: 'Token for another site',
    verb: 'Create token',
    fields: [nameField, ...ruleFields({}), ownAddressesField],
    act: async (v) => showToken(v.name, await change('POST', '/site-tokens', requestOf(v))),
  });
}

/**
 * @param {string} name
 * @param {Schema<'SiteToken'>} token
 */
function showToken(name, { token, addresses, expires }) {
  /** @param {() => void} close */
  const content = (close) =>
    h(
      'form', // a click beside a form does not close its dialog
      { class: 'secret' },
      h(
        'p',
        { class: 'notice' },
        `Enter this token under “Pair with a token” at site ${name}. It can be used once, and is not shown again.`,
      ),
      facts('Token', copyable(token), 'This site', addresses?.join(', '), 'Expires', when(expires)),
      h('div', { class: 'buttons' }, button('Done', close, { kind: 'primary' })),
    );
  dialog(`Token for ${name}`, content, { wide: true });
}

function pair() {
  const tokenField = { name: 'token', label: 'Pairing token', type: 'textarea', required: true };
  ask({
    title: 'Pair with another site',
    verb: 'Pair',
    fields: [nameField, tokenField, ...ruleFields({}), ownAddressesField],
    act: async (v) => report(await change('POST', '/sites', { ...requestOf(v), token: v.token }), 'paired'),
  });
}

/** @param {Site} s */
function changeSite(s) {
  const hint = 'One per line, or auto for the addresses that the site advertises';
  const address = { name: 'address', label: 'Remote addresses', type: 'textarea', required: true, hint };
  const value = s.addresses?.join('\n');
  ask({
    title: `Change ${s.name}`,
    verb: 'Save',
    about: h('span', { class: 'fingerprint' }, `Paired ${when(s.paired)}, with the key ${s.fingerprint}.`),
    fields: [...ruleFields(s), { ...address, value }],
    act: async (v) => {
      const { allow, keep, addresses } = requestOf(v);
      const request = { allow, keep, addresses: v.address === value ? undefined : addresses };
      return report(await change('PATCH', pathOf(s), request), 'changed');
    },
  });
}

/** @param {Site} s */
function remove(s) {
  const title = `Remove ${s.name}`;
  ask({
    title,
    verb: 'Remove',
    danger: true,
    about: 'This cluster will no longer trust the site. Replicas and their points are kept, and can still fail over.',
    act: (_, form) =>
      askBeforeForce({ title, verb: 'Remove anyway', form }, async (force) => {
        await change('DELETE', `${pathOf(s)}${force ? '?force=true' : ''}`);
        return `Site ${s.name} is removed`;
      }),
  });
}
