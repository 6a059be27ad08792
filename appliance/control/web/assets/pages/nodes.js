// The members of the cluster: their table, and adding, draining, fencing and evicting one.
import { admin, change, get, nodePath, poll } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, dialog, facts, fill, h, pill, plural, section, table } from '../ui.js';
import { rootCommand } from './command.js';
import { askBeforeForce } from './force.js';
import { nodeLink } from './node.js';

/** @typedef {Schema<'Cluster'>} Cluster */
/** @typedef {Schema<'Node'>} Member */
/** @typedef {Schema<'Network'>} Network */

/**
 * addressesOf returns the addresses of a node's interfaces, IPv4 first. Its address in the cluster may be on none.
 * @param {string} node
 * @param {Network[]} networks
 */
export function addressesOf(node, networks) {
  const all = networks
    .filter((network) => !network.local)
    .flatMap((network) => (network.members ?? []).filter((m) => m.node === node))
    .flatMap((m) => (m.addresses ?? []).map((address) => address.split('/')[0]))
    .filter((address) => !address.startsWith('fe80:'));
  return [...new Set(all)].sort((a, b) => Number(a.includes(':')) - Number(b.includes(':')));
}

/**
 * @param {Cluster} cluster
 * @param {Network[]} networks
 */
export function nodesSection(cluster, networks) {
  const rows = (cluster.nodes ?? []).map((n) => [
    nodeLink(n.name),
    pill(n.state),
    n.role + (n.leader ? ', database leader' : ''),
    n.vote,
    plural(n.coordinates, 'volume'),
    addressesOf(n.name, networks).join(', ') || n.address || '–',
    admin() && cluster.id ? nodeButtons(n, cluster) : null,
  ]);
  const alone =
    'This node is not in a cluster. For high availability, add nodes that share its disks: hosts then keep ' +
    'their LUNs if a node fails.';
  return section(
    `Nodes${cluster.voters > 1 ? ` · ${cluster.living} of ${cluster.voters} voters online` : ''}`,
    admin() && button('Add a node', () => showJoin(cluster, networks), { key: 'new' }),
    table('Nodes', ['Node', 'State', 'Role', 'Vote', 'Coordinates', 'Addresses', ''], rows, 'No nodes found.'),
    !cluster.id && h('p', { class: 'empty' }, alone),
  );
}

/**
 * @param {Member} n
 * @param {Cluster} cluster
 */
function nodeButtons(n, cluster) {
  /** @type {(verb: string, open: (n: Member) => void, kind?: string) => HTMLElement} */
  const action = (verb, open, kind) => button(`${verb} …`, () => open(n), { kind, key: `${verb} ${n.name}` });
  return h(
    'span',
    { class: 'row-buttons' },
    n.name !== cluster.node && action('Evict', evict, 'danger'),
    n.role !== 'witness' && n.state === 'Down' && action('Fence', fence, 'danger'),
    n.draining ? action('Resume', resume) : action('Drain', drain),
  );
}

/**
 * showJoin shows the commands that add a node, and says when one has joined.
 * @param {Cluster} cluster
 * @param {Network[]} networks
 */
function showJoin(cluster, networks) {
  const end = new AbortController();
  const used = networks.filter((network) => !['none', 'client'].includes(network.role));
  const address = addressesOf(cluster.node, used)[0] ?? cluster.address ?? 'ADDRESS';
  const state = h('p', { class: 'dim', role: 'status' }, 'No new node has joined yet.');
  const about =
    'Install Lunar on the new machine and attach the same disks. It must have no volumes, targets or sites of its own. ' +
    "A node gets all of the cluster's keys, so only root can admit one, unless browser setup is on.";
  const two = 'A two-node cluster has one voter, and loses quorum if that voter fails. Add a third node or a witness.';
  const content = () => [
    h('p', { class: 'about' }, about, ' ', h('a', { href: '#/setup?step=cluster' }, 'Add it in the browser')),
    cluster.nodes?.length === 1 && h('p', { class: 'notice' }, two),
    !cluster.id && rootCommand(['lunarctl', 'cluster', 'init'], `As root on ${cluster.node}, create the cluster:`),
    rootCommand(['lunarctl', 'cluster', 'token'], `As root on ${cluster.node}, create a join token for one node:`),
    rootCommand(['lunarctl', 'cluster', 'join', address, '--token', '-'], 'As root on the new node; paste the token:'),
    state,
  ];
  dialog('Add a node', content, { onclose: () => end.abort() });
  poll(2000, end.signal, async () => {
    /** @type {Member[]} */
    const now = await get('/nodes', { signal: end.signal });
    const joined = now.filter((n) => !cluster.nodes?.some((old) => old.name === n.name));
    const news = joined.map((n) => [h('strong', {}, n.name), ' has joined. ', pill(n.state), ' ']);
    if (news.length) fill(state, news);
  });
}

/** @param {Member} node */
function drain({ name }) {
  const title = `Drain ${name}`;
  /** @param {boolean} force */
  const attempt = async (force) => {
    /** @type {Schema<'Drained'>} */
    const { moved, stay } = await change('POST', `${nodePath(name)}/drain?force=${force}`);
    const kept = stay?.length ? `; it still coordinates ${stay.join(', ')}, which no other node can take over` : '';
    return `${name} is drained: ${plural(moved?.length ?? 0, 'volume')} moved${kept}`;
  };
  ask({
    title,
    verb: 'Drain',
    about:
      `The volumes that ${name} coordinates move to other nodes, and it is assigned no volumes until it is ` +
      `resumed. Initiators stay connected. For one day, stopping ${name} raises no alert.`,
    act: (_, form) => askBeforeForce({ title, verb: 'Drain anyway', form }, attempt),
  });
}

/** @param {Member} node */
function resume({ name }) {
  ask({
    title: `Resume ${name}`,
    verb: 'Resume',
    about: `${name} may coordinate volumes again.`,
    act: async () => {
      await change('POST', `${nodePath(name)}/resume`);
      return `${name} is resumed`;
    },
  });
}

/** @param {Member} node */
function fence({ name }) {
  ask({
    title: `Fence ${name}`,
    verb: 'Fence',
    danger: true,
    about: `Volumes stop waiting for ${name} to return. A fence agent may power it off. It stays a member.`,
    preview: () => rootCommand(['lunarctl', 'node', 'fence', name, '--test'], 'To only test the fence agent, as root:'),
    act: async () => {
      /** @type {Schema<'Fenced'>} */
      const { volumes } = await change('POST', `${nodePath(name)}/fence`);
      return `${name} is fenced from ${plural(volumes?.length ?? 0, 'volume')}`;
    },
  });
}

/** @param {Member} node */
function evict({ name, present }) {
  const title = `Evict ${name}`;
  /** @param {boolean} force */
  const attempt = async (force) => {
    showEviction(await change('DELETE', `${nodePath(name)}?force=${force}`));
    return undefined;
  };
  // Force also overrides the later refusal for a fence that is not proven, which the user would never see.
  const unproven =
    'The node is evicted even if fencing is not confirmed: a node that is still writing would destroy data.';
  const loss = present ? `I/O from its hosts will fail. ${unproven}` : undefined;
  const leave = ['lunarctl', 'cluster', 'leave'];
  ask({
    title,
    verb: 'Evict',
    danger: true,
    about:
      'Use this for a permanently failed node. The node is fenced from all volumes and removed. Only root can ' +
      'add it again.',
    preview: () =>
      present && rootCommand(leave, `${name} is still running. To remove it gracefully, run as root on that node:`),
    act: (_, form) => askBeforeForce({ title, verb: 'Evict anyway', confirm: name, loss, form }, attempt),
  });
}

/** @param {Schema<'Evicted'>} evicted */
function showEviction({ node, fenced, notes }) {
  const proofs = (fenced ?? []).map((line) => h('div', {}, line));
  dialog(`${node} was removed from the cluster`, () => [
    notes?.map((note) => h('p', { class: 'notice' }, h('strong', {}, 'Not confirmed: '), sentence(note))),
    facts('Fenced from', proofs.length ? proofs : 'no volume'),
    rootCommand(
      ['lunarctl', 'cluster', 'leave', '--force'],
      `If ${node} returns, run as root on that node before it rejoins:`,
    ),
  ]);
}
