// The forms that edit a draft of a node's network settings. The node validates the draft when it is applied.
import { ask } from '../ui.js';

/** @typedef {Schema<'InterfaceSettings'>} Interface */
/** @typedef {import('../ui.js').Field} Field */

/**
 * @typedef {object} Editor
 * @property {Schema<'NetworkSettings'>} settings
 * @property {Schema<'NetworkLink'>[]} links
 * @property {(settings: Schema<'NetworkSettings'>) => void} save
 */

const maxNameLength = 15;

/** @param {string} text */
const words = (text) => text.split(/[\s,;]+/).filter(Boolean);

/** @param {Schema<'StaticRoute'>} route */
const routeText = ({ to, via }) => (via ? `${to} via ${via}` : to);

/** @param {string} line */
function parseRoute(line) {
  const [to, via, ...rest] = words(line).filter((word) => word !== 'via');
  if (rest.length) throw new Error(`“${line}” is not a route such as 198.51.100.0/24 via 192.0.2.1`);
  return to ? [{ to, via }] : [];
}

/** @param {Interface} settings */
export function summary({ bond, vlan, dhcp, addresses, gateways, routes, dns, mtu }) {
  const parts = [
    bond && `${bond.mode === 'lacp' ? 'LACP' : 'Active-backup'} bond of ${bond.members?.join(' + ')}`,
    vlan && `VLAN ${vlan.id} on ${vlan.parent}`,
    dhcp ? 'DHCP' : !addresses?.length && 'no address',
    addresses,
    gateways?.map((gateway) => `gateway ${gateway}`),
    routes?.map(routeText),
    dns?.map((server) => `DNS ${server}`),
    mtu && `MTU ${mtu}`,
  ];
  return parts.flat().filter(Boolean).join(', ');
}

/** @type {(name: string, label: string, values?: string[] | null, hint?: string) => Field} */
const listField = (name, label, values, hint) => ({ name, label, hint, value: values?.join(', ') });

/** @type {(own: Interface) => Field[]} */
const addressFields = (own) => [
  { name: 'dhcp', label: 'DHCP', type: 'check', value: own.dhcp },
  listField('addresses', 'Addresses', own.addresses, 'With prefix length, such as 192.0.2.10/24, 2001:db8::10/64'),
  listField('gateways', 'Gateways', own.gateways, 'Usually only the management network has a default gateway'),
  { name: 'mtu', label: 'MTU', type: 'number', value: own.mtu || '', hint: '9000 for jumbo frames' },
  {
    name: 'routes',
    label: 'Static routes',
    type: 'textarea',
    value: own.routes?.map(routeText).join('\n'),
    hint: 'One per line, such as 198.51.100.0/24 via 192.0.2.1',
  },
  ...(own.dns?.length ? [listField('dns', 'Name servers on this interface', own.dns)] : []),
];

/** @type {(own: Interface, cards: string[]) => Field[]} */
const bondFields = ({ bond }, cards) => [
  {
    name: 'mode',
    label: 'Mode',
    type: 'select',
    value: bond?.mode,
    options: [
      ['active-backup', 'Active-backup: works with any switch'],
      ['lacp', 'LACP (802.3ad): needs a port channel on the switch'],
    ],
  },
  ...cards.map((card) => ({
    name: `member.${card}`,
    label: `Member ${card}`,
    type: 'check',
    value: bond?.members?.includes(card),
  })),
];

/** @type {(own: Interface, parents: string[]) => Field[]} */
const vlanFields = ({ vlan }, parents) => [
  {
    name: 'parent',
    label: 'Parent',
    type: 'select',
    value: vlan?.parent ?? parents.at(-1),
    options: parents.map((parent) => [parent, parent]),
  },
  { name: 'id', label: 'VLAN ID', type: 'number', value: vlan?.id, required: true },
];

/** @type {(name: string, values: import('../ui.js').Values, cards: string[]) => Interface} */
function enteredInterface(name, values, cards) {
  const { parent, id, mode } = values;
  const vlanName = `${parent}.${id}`.length <= maxNameLength ? `${parent}.${id}` : `vlan${id}`;
  return {
    name: name || values.name || vlanName,
    bond: mode && { mode, members: cards.filter((card) => values[`member.${card}`]) },
    vlan: parent && { parent, id: Number(id) },
    dhcp: values.dhcp,
    addresses: words(values.addresses),
    gateways: words(values.gateways),
    routes: values.routes.split('\n').flatMap(parseRoute),
    dns: words(values.dns ?? ''),
    mtu: Number(values.mtu),
  };
}

/** @type {(kind: string, taken: string[]) => Field} */
function nameField(kind, taken) {
  if (kind === 'vlan') return { name: 'name', label: 'Name', hint: 'Optional' };
  let number = 0;
  while (taken.includes(`bond${number}`)) number++;
  return { name: 'name', label: 'Name', value: `bond${number}`, required: true };
}

/**
 * @param {Editor} editor
 * @param {string} kind ethernet, bond or vlan
 * @param {string} [name] empty for a new interface
 */
export function editInterface({ settings, links, save }, kind, name = '') {
  const own = settings.interfaces?.find((i) => i.name === name) ?? { name };
  const others = (settings.interfaces ?? []).filter((i) => i !== own);
  const taken = others.map((i) => i.name);
  const bonds = others.filter((i) => i.bond);
  const free = links.filter((l) => l.kind === 'ethernet' && !bonds.some((b) => b.bond?.members?.includes(l.name)));
  const cards = [...new Set([...(own.bond?.members ?? []), ...free.map((l) => l.name)])];
  ask({
    title: name ? `Interface ${name}` : `New ${kind === 'vlan' ? 'VLAN' : kind}`,
    verb: 'Save',
    about: kind === 'bond' && 'The members of a bond lose their own addresses.',
    fields: [
      ...(kind === 'vlan' ? vlanFields(own, [...cards, ...bonds.map((b) => b.name)]) : []),
      !name && nameField(kind, taken),
      ...(kind === 'bond' ? bondFields(own, cards) : []),
      ...addressFields(own),
    ],
    act: (values) => {
      const next = enteredInterface(name, values, cards);
      const members = next.bond?.members ?? [];
      if (taken.includes(next.name)) throw new Error(`interface ${next.name} already exists`);
      if (next.bond && !members.length) throw new Error('choose at least one member');
      save({ ...settings, interfaces: [...others.filter((i) => !members.includes(i.name)), next] });
    },
  });
}

/** @param {Editor} editor */
export function editServers({ settings, save }) {
  ask({
    title: 'DNS and NTP',
    verb: 'Save',
    fields: [
      listField('dns', 'Name servers', settings.dns, 'IP addresses, separated by commas'),
      listField('search', 'Search domains', settings.search),
      listField('ntp', 'Time servers', settings.ntp, 'Host names or IP addresses'),
    ],
    act: ({ dns, search, ntp }) => save({ ...settings, dns: words(dns), search: words(search), ntp: words(ntp) }),
  });
}
