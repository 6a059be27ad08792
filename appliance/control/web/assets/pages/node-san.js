// A node's SAN: its names for the array, its connections with their portals, and each path.
import { admin, change, get, nodePath, poll, seg } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, facts, fill, h, orToast, problem, refill, section, table, toast } from '../ui.js';
import { copyable } from './command.js';

/** @typedef {Schema<'SAN'>} SAN */
/** @typedef {Schema<'SANConnection'>} Connection */
/** @typedef {import('../ui.js').Values} Values */
/** @typedef {import('../ui.js').Field} Field */

/** @type {Record<string, string>} */
const protocols = { iscsi: 'iSCSI', 'nvme-tcp': 'NVMe/TCP', fc: 'Fibre Channel' };

/** @type {Record<string, string>} */
const tones = { connected: 'good', connecting: 'warn', failed: 'bad' };

/** @param {string} state */
const statePill = (state) => h('span', { class: `pill ${tones[state]}` }, state);

/**
 * sanPanel returns a panel that reloads itself until signal aborts.
 * @param {string} node
 * @param {AbortSignal} signal
 */
export function sanPanel(node, signal) {
  const [actions, failure] = [h('div', { class: 'actions' }), h('div', {})];
  const body = h('div', { class: 'panels' });
  let shown = '';
  const load = async () => {
    /** @type {SAN} */
    const san = await get(`${nodePath(node)}/san`, { signal });
    const state = JSON.stringify(san);
    if (state === shown || panel.querySelector('button:active')) return; // a redraw would end a selection or a click
    shown = state;
    refill(actions, admin() && panelButtons(san));
    refill(body, san.fault && problem({ message: san.fault }), identities(san), connectionTable(san), pathTable(san));
  };
  const panel = section('SAN', actions, failure, body);
  poll(3000, signal, load, (e) => fill(failure, e && problem(e)));
  return panel;
}

/**
 * rescanSAN makes all running nodes look for new LUNs.
 * @param {string} node the node that is asked
 */
export const rescanSAN = (node) => change('POST', `${nodePath(node)}/san/rescan?all=true`);

/** @param {SAN} san */
function panelButtons(san) {
  const rescan = async () => {
    toast('Scanning …');
    await change('POST', `${nodePath(san.node)}/san/rescan`);
    toast('The scan has finished');
  };
  return [
    button('Rescan', () => orToast(rescan()), { key: 'san-rescan' }),
    button('Connect an array …', () => orToast(connect(san)), { kind: 'primary', key: 'san-connect' }),
  ];
}

/** @param {SAN} san */
function identities(san) {
  const ports = (san.fibreChannel ?? []).flatMap((p) => [`WWPN (${p.state})`, copyable(p.wwpn)]);
  const initiator = san.initiator ? copyable(san.initiator) : 'none: open-iscsi is not set up';
  const list = facts('Initiator name', initiator, 'Host NQN', san.hostNqn && copyable(san.hostNqn), ...ports);
  list.classList.add('san-names');
  return list;
}

/** @param {SAN} san */
function connectionTable(san) {
  const rows = (san.connections ?? []).map((c) => [
    h('strong', {}, c.name),
    protocols[c.protocol] + (c.chap ? `, ${c.chap.mutualUser ? 'mutual ' : ''}CHAP` : ''),
    [
      (c.portals ?? []).map((p) =>
        h('div', { class: 'san-portal' }, statePill(p.state), ` ${p.address} `, p.reason && sentence(p.reason)),
      ),
      c.otherPortals && h('small', {}, `Advertised, but not in use: ${c.otherPortals.join(', ')}`),
    ],
    c.readOnly
      ? 'Set on the machine’s screen'
      : admin() && [
          button('Edit …', () => orToast(connect(san, c)), { key: `san-edit.${c.name}` }),
          button('Disconnect …', () => orToast(disconnect(san, c)), { kind: 'danger', key: `san-remove.${c.name}` }),
        ],
  ]);
  const empty = 'Allow this node on the array, then connect the array. Fibre Channel needs only a rescan.';
  return table('SAN connections', ['Connection', 'Protocol', 'Portals', ''], rows, empty);
}

/** @param {SAN} san */
function pathTable(san) {
  const rows = (san.paths ?? []).map((p) => [
    h('strong', {}, p.disk),
    statePill(p.state),
    [`${protocols[p.protocol]} ${p.portal}`, h('div', {}, h('small', {}, p.target))],
    p.multipath ? h('code', {}, p.multipath) : 'none',
    bytes(p.size),
    p.volume ?? '–',
  ]);
  const heads = ['Path', 'State', 'Portal and target', 'Multipath device', 'Size', 'Volume'];
  const empty = 'The node sees no LUN. Map a LUN to it on the array, then rescan.';
  return Boolean(san.connections || san.paths) && table('SAN paths', heads, rows, empty);
}

/**
 * allNodesField returns a check box, or false if there is only one node.
 * @param {string} label
 * @param {boolean} value
 */
async function allNodesField(label, value) {
  /** @type {Schema<'Cluster'>} */
  const cluster = await get('/cluster');
  return (cluster.nodes?.length ?? 0) > 1 && { name: 'all', label, type: 'check', value };
}

/**
 * @param {string} node
 * @param {string} name
 * @param {boolean} [all]
 */
const connectionPath = (node, name, all) => `${nodePath(node)}/san/connections/${seg(name)}${all ? '?all=true' : ''}`;

/**
 * chapFields returns the fields of one set of credentials.
 * @param {string} prefix of their names
 * @param {string} kind
 * @param {Schema<'CHAP'> | undefined} old
 * @param {(v: Values) => unknown} shown
 * @returns {Field[]}
 */
function chapFields(prefix, kind, old, shown) {
  const named = (/** @type {Values} */ v) => shown(v) && v[`${prefix}user`];
  const mutual = { required: true, shown: (/** @type {Values} */ v) => named(v) && v[`${prefix}mutual`] };
  const secret = { type: 'password', required: true, autocomplete: 'new-password' };
  const title = kind[0].toUpperCase() + kind.slice(1);
  return [
    { name: `${prefix}user`, label: `${title} user`, value: old?.user, hint: `Leave empty for no ${kind}`, shown },
    { ...secret, name: `${prefix}secret`, label: `${title} secret`, shown: named },
    { name: `${prefix}mutual`, label: `Mutual ${kind}`, type: 'check', value: Boolean(old?.mutualUser), shown: named },
    { ...mutual, name: `${prefix}mutualUser`, label: `The array’s ${kind} user`, value: old?.mutualUser },
    { ...secret, ...mutual, name: `${prefix}mutualSecret`, label: `The array’s ${kind} secret` },
  ];
}

/**
 * @param {string} prefix
 * @param {Values} v
 */
function credentials(prefix, v) {
  if (v.protocol !== 'iscsi' || !v[`${prefix}user`]) return undefined;
  const names = ['user', 'secret', ...(v[`${prefix}mutual`] ? ['mutualUser', 'mutualSecret'] : [])];
  return Object.fromEntries(names.map((name) => [name, v[prefix + name]]));
}

/**
 * @param {Connection} [old]
 * @returns {Field[]}
 */
function settingFields(old) {
  const iscsi = (/** @type {Values} */ v) => v.protocol === 'iscsi';
  const options = ['iscsi', 'nvme-tcp'].map((p) => [p, protocols[p]]);
  const portals = old?.portals?.map((p) => p.address).join(', ');
  const discovery = Boolean(old?.discoveryChap);
  return [
    { name: 'protocol', label: 'Protocol', type: 'select', options, value: old?.protocol },
    {
      name: 'portals',
      label: 'Portals',
      required: true,
      value: portals,
      hint: 'One address per path, separated by commas.',
    },
    { name: 'target', label: 'Target', value: old?.target, hint: 'Default: all targets that allow the node' },
    ...chapFields('', 'CHAP', old?.chap, iscsi),
    { name: 'discovery', label: 'Discovery needs CHAP', type: 'check', value: discovery, shown: iscsi },
    ...chapFields('discovery-', 'discovery CHAP', old?.discoveryChap, (v) => iscsi(v) && v.discovery),
  ];
}

/**
 * @param {SAN} san
 * @param {Connection} [old]
 */
async function connect(san, old) {
  const taken = (san.connections ?? []).map((c) => c.name);
  let number = 1;
  while (taken.includes(`array${number}`)) number++;
  ask({
    title: old ? `Edit ${old.name}` : 'Connect an array',
    about: old && 'Working sessions stay up. If the array refuses the new settings, the old settings remain.',
    verb: old ? 'Save' : 'Connect',
    fields: [
      !old && { name: 'name', label: 'Name', required: true, value: `array${number}` },
      ...settingFields(old),
      await allNodesField(old ? 'Apply to all nodes' : 'Connect all nodes', true),
    ],
    act: async (/** @type {Values} */ v) => {
      if (taken.includes(v.name)) throw new Error(`the connection ${v.name} exists; edit it, or choose another name`);
      const name = old?.name ?? v.name;
      await change('PUT', connectionPath(san.node, name, v.all), {
        protocol: v.protocol,
        portals: [v.portals],
        target: v.target,
        chap: credentials('', v),
        discoveryChap: v.discovery ? credentials('discovery-', v) : undefined,
      });
      return `${name} is connected`;
    },
  });
}

/**
 * @param {SAN} san
 * @param {Connection} c
 */
async function disconnect(san, c) {
  ask({
    title: `Disconnect ${c.name}`,
    about: `${san.node} logs out and forgets the settings. A connection that carries a volume cannot be removed.`,
    verb: 'Disconnect',
    danger: true,
    fields: [await allNodesField('Disconnect all nodes', false)],
    act: async (/** @type {Values} */ v) => {
      await change('DELETE', connectionPath(san.node, c.name, v.all));
      return `${c.name} is disconnected`;
    },
  });
}
