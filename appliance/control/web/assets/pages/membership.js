// Creating or joining a cluster, and admitting nodes.
import { change, endingSession, get, poll } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, dialog, facts, fill, h, problem, refill, section, when } from '../ui.js';
import { copyable, rootCommand } from './command.js';

const newCertificate = 'The console gets a certificate from the cluster, so the browser may ask you to trust it again.';

/** @param {AbortSignal} signal */
export function membershipPanel(signal) {
  const failure = h('div', {});
  const body = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  let shown = '';
  const load = async () => {
    const [cluster, setup, web] = await Promise.all(
      ['/cluster', '/web/setup', '/web'].map((path) => get(path, { signal })),
    );
    const panel = membershipSection(cluster, setup, web);
    if (panel.textContent !== shown) refill(body, panel); // a selected fingerprint stays selected
    shown = panel.textContent;
  };
  poll(3000, signal, load, (e) => fill(failure, e && problem(e)));
  return h('div', {}, failure, body);
}

/**
 * @param {Schema<'Cluster'>} cluster
 * @param {{on: boolean, expires?: string}} setup
 * @param {Schema<'Web'>} web
 */
function membershipSection(cluster, setup, web) {
  const actions = cluster.id
    ? [button('Add a node …', admit, { key: 'admit' })]
    : [button('Create a cluster …', create, { key: 'create' }), button('Join a cluster …', join, { key: 'join' })];
  const members = (cluster.nodes ?? []).map((n) => `${n.name} (${n.state})`).join(', ');
  const fingerprint = web.certificate && h('code', {}, web.certificate.sha256);
  const state = cluster.id
    ? [
        facts('Members', members, 'Fingerprint', fingerprint),
        cluster.advice?.map((text) => h('p', { class: 'about' }, sentence(text))),
      ]
    : h('p', {}, 'This node is not in a cluster.');
  const controls = setup.on
    ? h('div', { class: 'buttons' }, actions, button('Turn browser setup off …', lock, { kind: 'quiet', key: 'lock' }))
    : rootCommand(
        ['lunarctl', 'web', 'setup', 'on'],
        'Browser setup is off. Turn it on in the menu of an appliance’s screen, or as root on a node:',
      );
  const ends = setup.expires && h('p', { class: 'about' }, `Browser setup ends by ${when(setup.expires)}.`);
  return section('Cluster', null, h('div', { class: 'setup-body' }, state, controls, ends));
}

function create() {
  ask({
    title: 'Create a cluster',
    about: `This node becomes the first member, and keeps its users, volumes and targets. ${newCertificate}`,
    verb: 'Create',
    act: async () => {
      /** @type {Schema<'Cluster'>} */
      const { notes } = await change('POST', '/cluster/init');
      return ['The cluster is created.', ...(notes ?? []).map(sentence)].join(' ');
    },
  });
}

function join() {
  ask({
    title: 'Join a cluster',
    about: `The cluster’s users, tokens and backup destinations replace those of this node. ${newCertificate}`,
    fields: [
      {
        name: 'code',
        label: 'Join code',
        type: 'textarea',
        required: true,
        hint: 'In the console of a member, open Setup, Cluster, Add a node.',
      },
    ],
    verb: 'Join',
    act: ({ code }) =>
      endingSession(
        change('POST', '/cluster/join', { address: '', token: code }),
        'This node has joined the cluster. Sign in as a user of the cluster.',
      ),
  });
}

async function admit() {
  const { body } = dialog('Add a node', () => h('p', { class: 'empty' }, 'Reading …'));
  try {
    /** @type {Schema<'Token'>} */
    const { token, expires } = await change('POST', '/cluster/token', { code: true });
    fill(
      body,
      h('p', { class: 'about' }, 'In the console of the new node, choose Join a cluster and paste this code.'),
      h('div', { class: 'command join-code' }, copyable(token)),
      h(
        'p',
        { class: 'notice' },
        `Keep the code secret: the node that uses it controls the whole cluster. It works once, until ${when(expires)}.`,
      ),
    );
  } catch (e) {
    fill(body, problem(e));
  }
}

function lock() {
  ask({
    title: 'Turn browser setup off',
    about:
      'Console administrators can then no longer admit nodes, and their unused join codes are revoked. ' +
      'Only root or an appliance’s screen can turn it on again.',
    verb: 'Turn off',
    act: () => change('PUT', '/web/setup', { on: false }),
  });
}
