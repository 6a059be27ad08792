// What to type into a host: the nodes' portals, and the commands that log in.
import { admin, get } from '../api.js';
import { button, dialog, facts, h } from '../ui.js';
import { copyable, rootCommand } from './command.js';
import { addressesOf } from './nodes.js';

/** @typedef {Schema<'Node'>} Member */

const none = 'No node has a portal on a network for hosts. The Cluster page shows the networks and their roles.';
const discoveryHint =
  "Give the host's iSCSI initiator one portal for discovery. It learns the others there. " +
  "To use a storage network that is not listed here, give it a node's address on that network.";
const multipathHint =
  'The host sees each disk once for each portal. Set up multipath before it logs in, ' +
  'as "Connect hosts" in the manual shows, and use only the multipath device.';

/**
 * readPortals returns the nodes with their portals. A node in no cluster that listens on all addresses names none, so
 * its interfaces give them. Only an administrator may read their port.
 * @param {AbortSignal} signal
 */
export async function readPortals(signal) {
  /** @type {Member[]} */
  const nodes = await get('/nodes', { signal });
  if (nodes.length !== 1 || nodes[0].portals?.length) return nodes;
  /** @type {Schema<'Networks'>} */
  const { networks } = await get('/networks', { signal });
  /** @type {{key: string, value: string}[]} */
  const settings = admin() ? await get('/settings', { signal }) : [];
  const port = settings.find((s) => s.key === 'iscsi.portals')?.value.match(/:\d+(?=")/)?.[0] ?? '';
  const hosts = addressesOf(nodes[0].name, networks ?? []).map((a) => (a.includes(':') ? `[${a}]` : a));
  return [{ ...nodes[0], portals: hosts.map((host) => host + port) }];
}

/** @param {Member[]} nodes */
const serving = (nodes) => nodes.filter((n) => n.portals?.length);

/** @param {Member[]} nodes */
export function portalStrip(nodes) {
  const each = serving(nodes).map((n) =>
    h('span', {}, h('span', { class: 'dim' }, n.name), ' ', n.portals?.join(', ')),
  );
  return h(
    'div',
    { class: 'panel portals' },
    h('h2', {}, 'Portals'),
    h('div', {}, each.length ? each : none),
    button('Connect a host', () => showConnection(nodes), { key: 'connect' }),
  );
}

/**
 * @param {Member[]} nodes
 * @param {Schema<'Target'>} [target]
 */
export function showConnection(nodes, target) {
  const portal = serving(nodes)[0]?.portals?.[0];
  const content = () => (portal ? [addresses(nodes, target), linuxCommands(portal, target)] : h('p', {}, none));
  dialog('Connect a host', content, { wide: true });
}

/**
 * @param {Member[]} nodes
 * @param {Schema<'Target'>} [target]
 */
function addresses(nodes, target) {
  const offered = serving(nodes).filter((n) => !target?.nodes || target.nodes.includes(n.name));
  const portals = offered.flatMap((n) => [`Portals of ${n.name}`, n.portals?.map(copyable)]);
  return h(
    'div',
    { class: 'connection' },
    h('p', { class: 'about' }, discoveryHint),
    serving(nodes).length > 1 && h('p', { class: 'about' }, multipathHint),
    facts(...portals, 'Target', target && copyable(target.name), 'CHAP user', target?.chap?.user),
  );
}

/**
 * @param {string} portal
 * @param {Schema<'Target'>} [target]
 */
function linuxCommands(portal, target) {
  const node = ['iscsiadm', '-m', 'node', ...(target ? ['-T', target.name] : [])];
  /** @type {(key: string, value: string, about: string) => HTMLElement} */
  const set = (key, value, about) => rootCommand([...node, '-o', 'update', '-n', key, '-v', value], about);
  return [
    h('h3', {}, 'On Linux, with open-iscsi'),
    rootCommand(['iscsiadm', '-m', 'discovery', '-t', 'sendtargets', '-p', portal], 'As root on the host, discover:'),
    target?.chap && [
      set('node.session.auth.authmethod', 'CHAP', 'Turn CHAP on:'),
      set('node.session.auth.username', target.chap.user, 'Set its user:'),
      set('node.session.auth.password', 'SECRET', 'Put the secret in the place of SECRET:'),
    ],
    target && set('node.startup', 'automatic', 'Log in at each boot:'),
    rootCommand([...node, '--login'], target ? 'Log in now:' : 'Log in to all that the host has discovered:'),
  ];
}
