// What to type into a host: the nodes' portals, and the commands that log in.
import { admin, get } from '../api.js';
import { button, dialog, facts, fill, h, problem, tabs } from '../ui.js';
import { copyable } from './command.js';
import { addressesOf } from './nodes.js';

/** @typedef {Schema<'Node'>} Member */

const none = 'No node has a portal on a network for hosts. The Cluster page shows the networks and their roles.';
const discoveryHint =
  "Give the host's iSCSI initiator one portal for discovery. It learns the others there. " +
  "To use a storage network that is not listed here, give it a node's address on that network.";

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

/** @type {(nodes: Member[], target?: Schema<'Target'>) => Member[]} */
const offering = (nodes, target) => serving(nodes).filter((n) => !target?.nodes || target.nodes.includes(n.name));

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
  const content = () => (portal ? [addresses(nodes, target), instructions(nodes, target)] : h('p', {}, none));
  dialog('Connect a host', content, { wide: true });
}

/**
 * @param {Member[]} nodes
 * @param {Schema<'Target'>} [target]
 */
function addresses(nodes, target) {
  const portals = offering(nodes, target).flatMap((n) => [`Portals of ${n.name}`, n.portals?.map(copyable)]);
  return h(
    'div',
    { class: 'connection' },
    h('p', { class: 'about' }, discoveryHint),
    facts(...portals, 'Target', target && copyable(target.name), 'CHAP user', target?.chap?.user),
  );
}

/**
 * @param {Member[]} nodes
 * @param {Schema<'Target'>} [target]
 */
function instructions(nodes, target) {
  const box = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  const steps = h('div', {});
  /** @param {Schema<'ConnectionStep'>} step */
  const drawStep = ({ text, lines }) =>
    h('div', { class: 'command' }, h('small', {}, text), copyable(lines?.join('\n') ?? ''));
  /** @param {Schema<'ConnectionGuide'>} guide */
  const pick = (guide) => fill(steps, guide.steps?.map(drawStep));
  /** @param {Schema<'ConnectionGuide'>[]} guides */
  const draw = (guides) => {
    const choices = guides.map((guide) => [guide, guide.title]);
    const choice = tabs('Operating system', choices, pick);
    choice.select(guides[0]);
    pick(guides[0]);
    fill(box, h('h3', {}, 'Commands for the host'), h('div', { class: 'tools' }, choice.el), steps);
  };
  const portals = offering(nodes, target).flatMap((n) => n.portals);
  const query = new URLSearchParams({ target: target?.name ?? '', portals: portals.join(',') });
  get(`/connection-guides?${query}`).then(draw, (e) => fill(box, problem(e)));
  return box;
}
