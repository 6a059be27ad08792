// The tokens with which plugins and scripts call the remote API.
import { change, get, Lost, poll, seg, session, sleep } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, dialog, facts, fill, h, problem, refill, section, table, when } from '../ui.js';
import { copyable } from './command.js';

/** @typedef {Schema<'AccessToken'>} Token */
/** @typedef {Record<string, string>} Entered the fields of the form, by name */

/** @type {import('./index.js').Page} */
export const page = {
  path: 'tokens',
  name: 'Tokens',
  key: 'k',
  icon: 'M4 16a4 4 0 1 0 8 0 4 4 0 1 0-8 0M11 13l9-9M16 8l3 3',
  after: 'settings',
  minor: true,
  adminOnly: true,
  show,
};

const day = 24 * 60 * 60; // seconds

const roles = [
  ['viewer', 'viewer: reads state and events'],
  ['operator', 'operator: also images and targets'],
  ['admin', 'admin: also volumes, nodes and backups'],
];

const foldersHint = 'One per line, without the volume name. Leave empty for the whole volumes';

const lifetimeField = {
  name: 'days',
  label: 'Expires',
  type: 'select',
  value: '90',
  options: [
    ['1', 'after a day'],
    ['30', 'after 30 days'],
    ['90', 'after 90 days'],
    ['365', 'after a year'],
    ['0', 'never'],
  ],
};

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function show(main, signal) {
  const notes = h('div', {});
  const body = h('div', { class: 'panels' }, h('p', { class: 'empty' }, 'Reading …'));
  const server = h('div', {});
  main.append(notes, h('div', { class: 'panels' }, body, server));
  const load = async () => {
    const [tokens, volumes] = await Promise.all([get('/tokens', { signal }), get('/volumes', { signal })]);
    refill(body, tokensSection(tokens, volumes));
  };
  poll(5000, signal, load, (e) => fill(notes, e && problem(e)));
  get('/endpoint', { signal }).then(
    (endpoint) => {
      const turnOn = !endpoint.server && button('Turn on …', enableAPI, { key: 'enable' });
      fill(server, section(`Remote API of ${session.node}`, turnOn, endpointFacts(endpoint)));
    },
    (e) => fill(server, problem(e)),
  );
}

const portHandover = 3000; // ms that the remote API gets to take over the console's port

function enableAPI() {
  ask({
    title: 'Turn the remote API on',
    about: 'The remote API shares the console’s port. The console gets a new certificate, and you sign in again.',
    verb: 'Turn on',
    act: async () => {
      const { address } = await get('/web');
      await change('PUT', '/endpoint', { address }).catch((e) => {
        if (!(e instanceof Lost)) throw e; // the handover cuts off the response
      });
      await sleep(portHandover);
      location.reload();
    },
  });
}

/**
 * @param {Token[]} tokens
 * @param {Schema<'Volume'>[]} volumes
 */
function tokensSection(tokens, volumes) {
  return section(
    'API tokens',
    button('New token …', () => create(tokens, volumes), { kind: 'primary', key: 'new' }),
    table(
      'API tokens',
      ['Token', 'Role', 'Volumes', 'Expires', 'Last used', ''],
      tokens.map(tokenRow),
      'There are no tokens. Kubernetes, Proxmox and scripts on other machines need an API token.',
    ),
  );
}

/** @param {Token} t */
function tokenRow(t) {
  const expired = t.expires && new Date(t.expires) < new Date();
  return [
    h('strong', {}, t.name),
    t.role,
    t.volumes?.flatMap((v) => t.folders?.map((folder) => `${v}/${folder}/`) ?? v).join(', ') ?? 'all',
    t.expires ? [when(t.expires), expired && [' ', h('span', { class: 'pill bad' }, 'Expired')]] : 'never',
    t.lastUsed ? `${when(t.lastUsed)} from ${t.lastFrom}` : 'never',
    h(
      'span',
      { class: 'row-buttons' },
      button('Renew …', () => renew(t), { key: `renew ${t.name}` }),
      button('Revoke …', () => revoke(t), { kind: 'danger', key: `revoke ${t.name}` }),
    ),
  ];
}

/** @param {Schema<'Endpoint'>} endpoint */
function endpointFacts({ server, reason, fingerprint }) {
  const off = [h('span', { class: 'pill warn' }, 'Off'), ' ', reason && sentence(reason)];
  return facts('Server', server ? copyable(server) : off, 'Fingerprint', fingerprint && copyable(fingerprint));
}

/**
 * @param {Token[]} tokens
 * @param {Schema<'Volume'>[]} volumes
 */
function create(tokens, volumes) {
  /** @param {Entered} v */
  const limited = (v) => v.scope === 'some';
  const scopes = [
    ['all', 'the whole cluster'],
    ['some', 'only some volumes'],
  ];
  ask({
    title: 'New API token',
    verb: 'Create',
    fields: [
      { name: 'name', label: 'Name', required: true, hint: 'Identifies the client, such as proxmox' },
      { name: 'role', label: 'Role', type: 'select', options: roles },
      volumes.length > 0 && { name: 'scope', label: 'Scope', type: 'select', options: scopes },
      ...volumes.map(({ name }) => ({ name: `on ${name}`, label: name, type: 'check', shown: limited })),
      { name: 'folders', label: 'Only these folders', type: 'textarea', hint: foldersHint, shown: limited },
      lifetimeField,
    ],
    act: (v) => {
      const chosen = limited(v) ? volumes.map(({ name }) => name).filter((name) => v[`on ${name}`]) : undefined;
      if (chosen?.length === 0) throw new Error('choose a volume'); // none would mean all
      if (tokens.some((t) => t.name === v.name)) throw new Error(`token ${v.name} already exists`);
      const folders = limited(v) && v.folders ? v.folders.split('\n').filter(Boolean) : undefined;
      return issue({ name: v.name, role: v.role, volumes: chosen, folders, seconds: Number(v.days) * day });
    },
  });
}

/** @param {Token} token */
function renew({ name, role, volumes, folders }) {
  ask({
    title: `Renew ${name}`,
    verb: 'Renew',
    danger: true,
    about:
      'The current secret stops working immediately. The new secret has the same permissions and keeps the ' +
      'token’s targets.',
    fields: [lifetimeField],
    act: (v) => issue({ name, role, volumes, folders, seconds: Number(v.days) * day, replace: true }),
  });
}

/** @param {Schema<'CreateAPIToken'>} request */
async function issue(request) {
  /** @type {Schema<'CreatedAPIToken'>} */
  const token = await change('POST', '/tokens', request);
  /** @param {() => void} close */
  const content = (close) =>
    h(
      'form', // a click beside a form does not close its dialog
      { class: 'secret' },
      h('p', { class: 'notice' }, 'Copy the secret now. It is never shown again.'),
      facts('Secret', copyable(token.secret)),
      endpointFacts(token),
      h('div', { class: 'buttons' }, button('Done', close, { kind: 'primary' })),
    );
  dialog(`Token ${token.name}`, content, { wide: true });
}

/** @param {Token} token */
function revoke({ name }) {
  ask({
    title: `Revoke ${name}`,
    verb: 'Revoke',
    danger: true,
    about: 'All nodes will reject the token. Its transfers are aborted; its jobs continue.',
    act: async () => {
      await change('DELETE', `/tokens/${seg(name)}`);
      return `${name} is revoked`;
    },
  });
}
