// The cluster at a glance: networks above, nodes in the middle, volumes below, and what joins them.
import { explained } from '../prose.js';
import { bytes, h, tone } from '../ui.js';

/** @typedef {Schema<'Node'>} Member */
/** @typedef {Schema<'VolumeDetail'>} Volume */
/** @typedef {ReturnType<typeof layOut>} Layout */

export const narrow = matchMedia('(max-width: 719px)');

const nodeHeight = 72;
const volumeHeight = 90;

/** @type {(text: string, length: number) => string} */
const short = (text, length) => (text.length > length ? `${text.slice(0, length - 1)}…` : text);

/** @param {number} i */
const busY = (i) => 26 + i * 44;

/**
 * layOut spreads the nodes and the volumes evenly over one width.
 * @param {Member[]} nodes
 * @param {number} networks
 * @param {number} volumes
 */
function layOut(nodes, networks, volumes) {
  const compact = narrow.matches;
  const [boxWidth, gap, margin] = compact ? [104, 9, 4] : [168, 110, 12];
  const inner = Math.max(Math.max(nodes.length, volumes) * (boxWidth + gap) - gap, 340);
  const nodeY = busY(networks) + 22;
  const volumeY = nodeY + nodeHeight + 78;
  return {
    nodes,
    networks,
    compact,
    boxWidth,
    margin,
    nodeY,
    volumeY,
    width: inner + 2 * margin,
    height: volumes ? volumeY + volumeHeight + 8 : nodeY + nodeHeight + 12,
    nodeX: (/** @type {number} */ i) => margin + (inner * (i + 0.5)) / nodes.length,
    volumeX: (/** @type {number} */ i) => margin + (inner * (i + 0.5)) / volumes,
  };
}

/**
 * @param {Schema<'Cluster'>} cluster
 * @param {Schema<'Network'>[]} networks
 * @param {Volume[]} volumes
 */
export function drawCluster(cluster, networks, volumes) {
  const nodes = cluster.nodes ?? [];
  const at = layOut(nodes, networks.length, volumes.length);
  const states = nodes.map((n) => `${n.name} ${n.state}`).join(', ');
  const coordinators = volumes.map((v) => `${v.name} coordinated by ${v.coordinator || 'no node'}`).join(', ');
  const svg = h(
    'svg',
    { viewBox: `0 0 ${at.width} ${at.height}`, role: 'img', 'aria-label': `${states}; ${coordinators}` },
    networks.map((network, i) => networkWires(at, network, i)),
    volumes.map((v, i) => volumeWires(at, v, i)),
    networks.map((network, i) => networkLabels(at, network, i)),
    nodes.map((n, i) => nodeBox(at, n, i, volumes)),
    volumes.map((v, i) => volumeBox(at, v, i, cluster.node)),
  );
  svg.style.minWidth = `${Math.min(at.width, 320)}px`;
  svg.style.maxWidth = `${at.width * 1.1}px`;
  const meanings = Object.entries({ good: 'direct, up', warn: 'redirected, partial', bad: 'down' });
  const key = meanings.map(([kind, text]) => h('li', { class: kind }, h('i', {}), text));
  return [svg, h('ul', { class: 'key' }, key)];
}

/** @type {(at: Layout, network: Schema<'Network'>, i: number) => unknown} */
const networkWires = (at, network, i) => {
  const y = busY(i);
  const kind = ['none', 'client'].includes(network.role) ? 'none' : tone(network.state);
  const drops = network.members?.map((m) => {
    const n = at.nodes.findIndex(({ name }) => name === m.node);
    if (n < 0) return null;
    const x = at.nodeX(n) + (i - (at.networks - 1) / 2) * 18;
    const state = m.up && at.nodes[n].state !== 'Down' ? 'good' : 'bad';
    return [
      h('line', { x1: x, x2: x, y1: y, y2: at.nodeY, class: `drop ${state}` }),
      h('circle', { cx: x, cy: y, r: 3.5, class: `tap ${state}` }),
    ];
  });
  return [h('line', { x1: at.margin, x2: at.width - at.margin, y1: y, y2: y, class: `bus ${kind}` }), drops];
};

/** @type {(at: Layout, network: Schema<'Network'>, i: number) => unknown} */
const networkLabels = (at, { name, metric, role, state }, i) => {
  const text = at.compact ? `${short(name, 14)} · ${metric}` : `${short(name, 26)} · metric ${metric}`;
  return [
    h('text', { x: at.margin, y: busY(i) - 8, class: 'label' }, `${text} · ${role}`),
    h('text', { x: at.width - at.margin, y: busY(i) - 8, class: `label end ${tone(state)}` }, state),
  ];
};

/** @type {(at: Layout, volume: Volume, i: number) => unknown} */
const volumeWires = (at, volume, i) =>
  volume.nodes?.map((p) => {
    const n = at.nodes.findIndex(({ name }) => name === p.node);
    if (n < 0) return null;
    const chief = volume.coordinator === p.node;
    const [from, to, top] = [at.nodeX(n), at.volumeX(i), at.nodeY + nodeHeight];
    const middle = (top + at.volumeY) / 2;
    const d = `M${from} ${top}C${from} ${middle} ${to} ${middle} ${to} ${at.volumeY}`;
    const why = p.reason ? ` (${explained(p.reason)})` : '';
    const title = h('title', {}, `${p.node} → ${volume.name}: ${p.state}${why}${chief ? ', coordinator' : ''}`);
    return h('path', { d, class: `way ${tone(p.state, p.reason)} ${chief ? 'chief' : ''}` }, title);
  });

/** @type {(at: Layout, node: Member, i: number, volumes: Volume[]) => unknown} */
const nodeBox = (at, node, i, volumes) => {
  const [x, bottom] = [at.nodeX(i), at.nodeY + nodeHeight];
  const part = node.leader ? 'database leader' : node.vote;
  const lines = [
    node.state + (node.role === 'witness' ? ' · witness' : ''),
    node.coordinates ? `coordinates ${node.coordinates}` : part,
  ];
  return [
    box(at, { x, y: at.nodeY, height: nodeHeight }, node, lines),
    volumes.some((v) => v.coordinator === node.name) && [
      h('rect', { x: x - 44, y: bottom + 8, width: 88, height: 18, rx: 9, class: 'tag' }),
      h('text', { x, y: bottom + 21, class: 'tagtext' }, 'coordinator'),
    ],
  ];
};

/** @type {(at: Layout, volume: Volume, i: number, viewer: string) => unknown} */
const volumeBox = (at, v, i, viewer) => {
  const coordinator = at.compact ? `${v.coordinator} coordinates` : `coordinator ${v.coordinator}`;
  const space = at.compact ? `${bytes(v.free)} free` : `${bytes(v.free)} of ${bytes(v.size)} free`;
  const lines = [
    v.coordinator ? coordinator : 'no coordinator',
    `${viewer}: ${v.state}`,
    v.size ? space : 'size unknown',
  ];
  return box(at, { x: at.volumeX(i), y: at.volumeY, height: volumeHeight }, v, lines);
};

/**
 * @param {Layout} at
 * @param {{x: number, y: number, height: number}} place x is the middle
 * @param {{name: string, state: string, reason?: string, leader?: boolean}} subject
 * @param {string[]} lines
 */
function box({ boxWidth: width, compact }, { x, y, height }, { name, state, reason, leader }, lines) {
  const edge = x - width / 2;
  const left = edge + (compact ? 12 : 18);
  return h(
    'g',
    { class: `box ${tone(state, reason)}` },
    h('rect', { x: edge, y, width, height, rx: 9 }),
    h('rect', { x: edge, y, width: 5, height, rx: 2.5, class: 'edge' }),
    h('text', { x: left, y: y + 24, class: 'name' }, short(name, compact ? 10 : 16)),
    leader && h('text', { x: edge + width - 12, y: y + 24, class: 'star' }, '★'),
    lines.map((text, i) => h('text', { x: left, y: y + 43 + i * 17, class: 'sub' }, short(text, compact ? 15 : 23))),
  );
}
