// The cluster's networks, and the heartbeats on them.
import { admin, change, networkPath } from '../api.js';
import { ask, button, h, nanos, pill, section, table } from '../ui.js';
import { askBeforeForce } from './force.js';

/** @typedef {Schema<'Network'>} Network */

const roles = [
  ['none', 'none: carries nothing'],
  ['client', 'client: initiators only'],
  ['cluster', 'cluster: between nodes only'],
  ['cluster-and-client', 'cluster-and-client: nodes and initiators'],
];

/** @param {Schema<'Networks'>} all */
export function networksSection({ node, method, networks }) {
  const heads = ['Network', 'State', 'Metric', 'Role', 'Subnets', 'Interfaces', ''];
  const title = `Networks · as ${node} sees them${method ? ` · heartbeats by the ${method}` : ''}`;
  return section(title, null, table('Networks', heads, (networks ?? []).map(networkRow), 'No networks found.'));
}

/** @param {Network} n */
function networkRow(n) {
  return [
    h('strong', {}, n.name),
    n.local
      ? h('span', { class: 'dim', title: 'No other node is reachable on this network.' }, 'Local')
      : pill(n.state),
    `${n.metric}${n.autoMetric ? '' : ' (manual)'}`,
    n.role,
    n.subnets?.join(', '),
    n.members?.map((m) => h('span', { class: `member ${m.up || n.local ? '' : 'bad'}` }, `${m.node} ${m.interface}`)),
    admin() && button('Change …', () => changeNetwork(n), { key: `network ${n.name}` }),
  ];
}

/** @param {Network} n */
function changeNetwork(n) {
  const shownMetric = n.autoMetric ? 'auto' : String(n.metric);
  ask({
    title: `Network ${n.name}`,
    verb: 'Change',
    about: 'The network with the lowest metric that is up carries the traffic between nodes.',
    fields: [
      { name: 'role', label: 'Role', type: 'select', value: n.role, options: roles },
      {
        name: 'metric',
        label: 'Metric',
        value: shownMetric,
        pattern: 'auto|[0-9]+',
        title: '1 or higher, or auto',
        hint: 'auto: by speed and role',
      },
    ],
    act: (/** @type {{role: string, metric: string}} */ { role, metric }, form) =>
      askBeforeForce({ title: `Network ${n.name}`, verb: 'Change anyway', form }, async (force) => {
        if (role === n.role && metric === shownMetric) return `${n.name} is unchanged`;
        // Send only the changes: the form may be stale, and a local network shows the role none while it is open.
        /** @type {Schema<'SetNetwork'>} */
        const settings = { force: force || undefined };
        if (role !== n.role) settings.role = role;
        if (metric !== shownMetric) settings.metric = metric === 'auto' ? 0 : Number(metric);
        await change('PATCH', networkPath(n.name), settings);
        return `${n.name} is changed`;
      }),
  });
}

/**
 * quantile returns the upper bound, in ns, of the bucket that holds a share of the round trips.
 * @param {number[]} buckets bucket i counts those from 2^i ns on
 * @param {number} share
 */
function quantile(buckets, share) {
  const total = buckets.reduce((a, b) => a + b, 0);
  let sum = 0;
  for (let i = 0; total && i < buckets.length; i++) {
    sum += buckets[i];
    if (sum >= share * total) return 2 ** (i + 1);
  }
  return 0;
}

/** @param {Schema<'Heartbeats'>} beats */
export function heartbeatsSection({ node, paths }) {
  const heads = ['Peer', 'Network', 'Family', 'State', 'Use', 'Last seen', 'Round trip p50 / p99', 'Gaps'];
  const title = 'median and 99th percentile of the round-trip time';
  const rows = (paths ?? []).map((p) => [
    h('strong', {}, p.peer),
    p.network,
    p.family,
    [pill(p.state, p.down), p.droppedSize ? ` drops ${p.droppedSize} bytes` : null],
    p.route ? 'traffic' : 'stand-by',
    p.lastNs < 0 ? 'never' : nanos(p.lastNs),
    h('span', { title }, `${nanos(quantile(p.rtt, 0.5))} / ${nanos(quantile(p.rtt, 0.99))}`),
    String(p.gaps),
  ]);
  return section(`Paths between nodes · from ${node}`, null, table('Paths between nodes', heads, rows, ''));
}
