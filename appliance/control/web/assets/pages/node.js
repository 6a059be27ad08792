// The page of one node: its machine, software, network and SAN, and its reboot.
import { admin, change, get, nodePath, poll, seg, session } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, facts, fill, h, parameter, pill, problem, refill, section, table, when } from '../ui.js';
import { askBeforeForce } from './force.js';
import { networkPanel } from './node-network.js';
import { sanPanel } from './node-san.js';

/** @typedef {Schema<'Machine'>} Machine */

/** @type {import('./index.js').DetailPage} */
export const page = { path: 'node', name: 'Node', show };

/** @param {string} name */
export const nodeLink = (name) =>
  h('a', { href: `#/node?name=${seg(name)}`, 'data-key': `node ${name}` }, h('strong', {}, name));

/**
 * supportLink downloads the support bundle of a node, or of all nodes.
 * @param {string} [node]
 */
export function supportLink(node = '') {
  const title = `Logs and state of ${node || 'all nodes'}, without secrets`;
  const href = `/api/v1/support-bundle?node=${seg(node)}`;
  return h('a', { class: 'button', href, download: true, title, 'data-key': 'support' }, 'Support bundle');
}

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function show(main, signal) {
  const name = parameter('name') || session.node;
  main.querySelector('h1')?.append(` ${name}`);
  const actions = h('div', { class: 'actions head' });
  const [state, failure] = [h('div', {}), h('div', {})];
  const details = h('div', { class: 'panels' });
  const panels = h('div', { class: 'panels' }, details, networkPanel(name, signal), sanPanel(name, signal));
  main.append(actions, state, failure, panels);
  /** @param {Machine} [m] */
  const draw = (m) => {
    const rebootButton = m?.appliance && button('Reboot …', () => reboot(name), { key: 'reboot' });
    refill(actions, admin() && [supportLink(name), rebootButton]);
    refill(details, m && [machineSection(m), softwareSection(m)]);
  };
  /** @param {Error | null} e */
  const showFailure = (e) => {
    fill(failure, e && problem(e));
    if (e) draw();
  };
  // The membership needs the cluster database and the machine does not, so each has its own poll.
  poll(3000, signal, async () => draw(await get(`${nodePath(name)}/machine`, { signal })), showFailure);
  const loadState = async () => fill(state, stateNotice(await get(nodePath(name), { signal })));
  poll(3000, signal, loadState, (e) => e && fill(state));
}

/** @param {Schema<'NodeDetail'>} node */
function stateNotice({ name, state, outages }) {
  if (state === 'Up' && !outages?.length) return null;
  const needed = outages?.length ? ` Stopping ${name} would cause an outage: ${outages.join('; ')}.` : '';
  return h('p', { class: 'notice' }, pill(state), needed);
}

/** @param {Machine} m */
function machineSection(m) {
  const [tone, clock] = m.synchronized ? ['good', 'synchronized'] : ['warn', 'not synchronized'];
  const rows = [
    ['Model', m.model],
    ['CPU', `${m.cpus} × ${m.cpuModel}`],
    ['Load', m.load.toFixed(2)],
    ['Memory', `${bytes(m.memory - m.memoryAvailable)} of ${bytes(m.memory)} in use`],
    ['Time', [when(m.time), ' ', h('span', { class: `pill ${tone}` }, clock)]],
    ['Booted', when(m.booted)],
  ];
  return section('Machine', null, facts(...rows.flat()));
}

/** @param {Machine} m */
function softwareSection(m) {
  const heartbeats = m.heartbeats === 'ebpf' ? 'eBPF' : (m.heartbeats ?? 'off');
  const rows = [
    ['Lunar', `${m.version}, ${m.appliance ? 'bootable image' : 'package'}`],
    ['System', m.system],
    ['Kernel', m.kernel],
    ['Secure Boot', m.secureBoot],
    ['Heartbeats', m.heartbeatFallback ? `${heartbeats} (${m.heartbeatFallback})` : heartbeats],
    ['Slots', m.slotStatus && sentence(m.slotStatus)],
  ];
  const slots = (m.slots ?? []).map((s) => [h('strong', {}, s.name), s.version ?? 'empty', slotState(s)]);
  const slotTable = slots.length > 0 && table('Slots', ['Slot', 'Version', 'State'], slots, '');
  return section('Software', null, facts(...rows.flat()), slotTable);
}

/** @param {Schema<'MachineSlot'>} slot */
function slotState(slot) {
  const states = [
    slot.booted && 'running',
    slot.default && 'default',
    slot.left && 'on trial',
    slot.failed && 'failed',
  ];
  return states.filter(Boolean).join(', ') || '–';
}

/** @param {string} name */
function reboot(name) {
  const title = `Reboot ${name}`;
  /** @param {boolean} force */
  const attempt = async (force) => {
    await change('POST', `${nodePath(name)}/reboot?force=${force}`);
    return `${name} is rebooting`;
  };
  const own = name === session.node ? ' This console runs on that node, so you will have to sign in again.' : '';
  ask({
    title,
    verb: 'Reboot',
    about: `${name} is drained first, and resumes after the boot. Lunar refuses if that would cause an outage.${own}`,
    act: (_, form) => askBeforeForce({ title, verb: 'Reboot anyway', confirm: name, form }, attempt),
  });
}
