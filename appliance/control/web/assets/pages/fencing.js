// Fencing: the method of each volume, and the fence device of each node.
import { admin, change, get, nodePath, poll, volumePath } from '../api.js';
import { ask, button, fill, h, problem, refill, section, table } from '../ui.js';
import { askBeforeForce } from './force.js';

/** @typedef {Schema<'FenceDevice'>} Device */
/** @typedef {Schema<'Volume'>} Volume */
/** @typedef {import('../ui.js').Values} Values */

/** @type {Record<string, string>} */
const types = { ipmi: 'IPMI', redfish: 'Redfish' };

/** @type {Record<string, string[]>} tone, name and meaning */
const methods = {
  reservations: ['good', 'Reservations', 'The array refuses the writes of a failed node. No fence device is needed.'],
  agent: ['good', 'Fence device', 'A failed node is powered off before another node takes over.'],
  lease: ['warn', 'Lease', 'A takeover may wait for minutes. Unsafe if a node is a virtual machine that gets paused.'],
  none: ['bad', 'None', 'Only one node can use the volume. Set a fence device for each node, or allow the lease.'],
  'not needed': ['none', 'Not needed', 'This node is not in a cluster.'],
  unknown: ['none', 'Unknown', 'This node does not have the volume online.'],
};

/** @param {Volume} v */
const methodOf = (v) => Object.keys(methods).find((method) => v.fencing?.startsWith(`${method}:`)) ?? 'unknown';

/**
 * fencingPanel returns a panel that reloads itself until signal aborts.
 * @param {AbortSignal} signal
 */
export function fencingPanel(signal) {
  const [failure, body] = [h('div', {}), h('div', { class: 'panels' })];
  const load = async () => {
    /** @type {[Device[], Volume[]]} */
    const [devices, volumes] = await Promise.all([get('/fence-devices', { signal }), get('/volumes', { signal })]);
    const noVolume = 'There is no volume yet. A LUN with SCSI or NVMe reservations needs no fence device.';
    const noCluster = 'Fence devices can be set once this node is in a cluster.';
    const deviceRows = devices.map((d) => deviceRow(d, devices));
    refill(
      body,
      table('Fencing methods', ['Volume', 'Method', 'Meaning', ''], volumes.map(volumeRow), noVolume),
      table('Fence devices', ['Node', 'Fence device', 'Verification', ''], deviceRows, noCluster),
    );
  };
  poll(3000, signal, load, (e) => fill(failure, e && problem(e)));
  return section('Fencing', null, failure, body);
}

/** @param {Volume} v */
function volumeRow(v) {
  const method = methodOf(v);
  const [tone, name, meaning] = methods[method];
  return [
    h('strong', {}, v.name),
    h('span', { class: `pill ${tone}`, title: v.fencing }, name),
    meaning,
    admin() && method !== 'reservations' && button('Change …', () => changeMethod(v), { key: `fencing.${v.name}` }),
  ];
}

/** @param {Volume} v */
function changeMethod(v) {
  const [label, hint] = ['Allow fencing by lease', methods.lease[2]];
  ask({
    title: `Fencing of ${v.name}`,
    about: 'Without reservations, a volume uses the fence devices unless you allow the lease. Hosts stay connected.',
    verb: 'Save',
    fields: [{ name: 'allowUnfenced', label, hint, type: 'check', value: v.allowUnfenced }],
    act: async (/** @type {Values} */ values) => {
      const changed = await change('PUT', `${volumePath(v.name)}/fencing`, values);
      return `Fencing of ${v.name}: ${methods[methodOf(changed)][1].toLowerCase()}`;
    },
  });
}

/**
 * @param {Device} d
 * @param {Device[]} all
 */
function deviceRow(d, all) {
  const like = d.type ? d : all.find((other) => other.type);
  const set = button('Set device …', () => setDevice(d, like), { key: `fence-set.${d.node}` });
  const name = h('strong', {}, d.node);
  if (!d.type) return [name, d.configuredAgent ? 'an agent in lunard.toml' : 'none', '–', admin() && set];
  return [
    name,
    `${types[d.type]} at ${d.address}, user ${d.user}`,
    h('span', { class: `pill ${d.verified ? 'good' : 'warn'}` }, d.verified ? 'Matches the node' : 'Not verified'),
    admin() && [
      set,
      button('Test …', () => testDevice(d), { key: `fence-test.${d.node}` }),
      button('Remove …', () => removeDevice(d), { kind: 'danger', key: `fence-remove.${d.node}` }),
    ],
  ];
}

/** @param {Device} d */
const devicePath = (d) => `${nodePath(d.node)}/fence-device`;

/** @param {Schema<'FenceDeviceTest'>} t */
function testResult(t) {
  const doubt = t.doubt ? `, but ${t.doubt}` : '';
  const pin = t.fingerprint ? `. Its certificate is pinned, with the SHA-256 fingerprint ${t.fingerprint}` : '';
  return `The BMC of ${t.node} responds to ${t.from?.join(', ')}: the power is ${t.power}${doubt}${pin}`;
}

/**
 * @param {Device} d
 * @param {Device} [like] supplies the defaults, except for the address
 */
function setDevice(d, like) {
  const title = `Fence device of ${d.node}`;
  const ipmi = (/** @type {Values} */ v) => v.type === 'ipmi';
  const redfish = (/** @type {Values} */ v) => v.type === 'redfish';
  const options = Object.entries({ 0: 'Automatic', 3: '3', 17: '17' });
  ask({
    title,
    about: `The other nodes test the BMC and check that it belongs to ${d.node}. Nothing is powered off.`,
    verb: 'Save',
    fields: [
      { name: 'type', label: 'Type', type: 'select', options: Object.entries(types), value: like?.type },
      { name: 'address', label: 'IP address of the BMC', required: true, value: d.address?.replace(/:(623|443)$/, '') },
      { name: 'user', label: 'User', required: true, value: like?.user },
      { name: 'password', label: 'Password', type: 'password', required: true, autocomplete: 'new-password' },
      { name: 'cipher', label: 'Cipher suite', type: 'select', options, value: String(like?.cipher), shown: ipmi },
      { name: 'insecure', label: 'Accept any certificate', type: 'check', value: like?.insecure, shown: redfish },
    ],
    act: (/** @type {Values} */ v, form) => {
      const request = { ...v, cipher: ipmi(v) ? Number(v.cipher) : 0, insecure: redfish(v) && v.insecure };
      return askBeforeForce({ title, verb: 'Save anyway', confirm: d.node, form }, async (force) =>
        testResult(await change('PUT', devicePath(d), { ...request, force })),
      );
    },
  });
}

/** @param {Device} d */
function testDevice(d) {
  ask({
    title: `Test the fence device of ${d.node}`,
    about: 'Each other node reads the power state, the identity and the user’s privileges. Nothing is powered off.',
    verb: 'Test',
    act: async () => testResult(await change('POST', `${devicePath(d)}/test`)),
  });
}

/** @param {Device} d */
function removeDevice(d) {
  ask({
    title: `Remove the fence device of ${d.node}`,
    about: 'A device cannot be removed while a volume depends on it.',
    verb: 'Remove',
    danger: true,
    act: async () => {
      await change('DELETE', devicePath(d));
      return `The fence device of ${d.node} was removed`;
    },
  });
}
