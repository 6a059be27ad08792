// Hosts and host groups, with their disks and their working and lost paths.
import { admin, change, seg } from '../api.js';
import { List } from '../list.js';
import { ask, button, bytes, facts, h, orToast, pill, plural, table, when } from '../ui.js';
import { chapText, removeCHAP, setCHAP } from './access.js';
import {
  assignDisk,
  createGroup,
  createHost,
  deleteEntry,
  editHosts,
  editInitiators,
  groupPath,
  hostPath,
} from './host-forms.js';
import { showConnection } from './portals.js';
import { liveDialog, unmap } from './target.js';

/** @typedef {Schema<'Host'>} Host */
/** @typedef {Schema<'HostGroup'>} Group */
/** @typedef {import('./target.js').Exports} Exports */

/** @param {Host} host */
const nameOf = (host) => host.name || host.initiator;

/** @type {(host: Host, all: Exports) => Schema<'HostDisk'>[]} */
const disksOf = (host, { groups }) => [
  ...(host.disks ?? []),
  ...(groups.find((g) => g.name === host.group)?.disks ?? []),
];

/** @type {(group: Group, all: Exports) => Host[]} */
const membersOf = (group, { hosts }) => hosts.filter((host) => host.group === group.name);

/** @param {Host} host */
const lostPaths = (host) => (host.paths ?? []).filter((p) => p.lostTargets?.length).length;

/** @param {Host} host */
function pathSummary(host) {
  const total = host.paths?.length ?? 0;
  const lost = lostPaths(host);
  if (!total) return h('span', { class: 'dim' }, 'not logged in');
  return lost ? h('span', { class: 'pill warn' }, `${lost} of ${total} lost`) : plural(total, 'path');
}

/** @param {Schema<'HostPath'>} path */
function pathState(path) {
  if (!path.lostTargets?.length) return 'working';
  return [h('span', { class: 'pill warn' }, 'lost'), ` since ${when(path.lostSince)}: ${path.lostTargets.join(', ')}`];
}

/**
 * @param {Schema<'HostDisk'>[]} disks
 * @param {Host | Group} owner only its own disks can be unmapped here
 * @param {Exports} all
 */
function diskTable(disks, owner, { targets, nodes }) {
  const rows = disks.map((disk) => {
    const t = targets.find((other) => other.name === disk.target);
    const own = disk.target === owner.target;
    const key = `${disk.target} ${disk.number}`;
    const actions =
      t &&
      h(
        'span',
        { class: 'row-buttons' },
        button('Connect', () => showConnection(nodes, t), { key: `connect ${key}` }),
        admin() && own && button('Unmap …', () => unmap(t, disk), { key: `unmap ${key}` }),
      );
    const image = [disk.image, !own && h('span', { class: 'dim' }, ' (group)')];
    return [
      image,
      String(disk.number),
      bytes(disk.size),
      pill(disk.state, disk.reason),
      disk.chapUser || 'no',
      actions,
    ];
  });
  return [
    h('h3', {}, 'Disks'),
    table('Disks', ['Image', 'LUN', 'Size', 'State', 'CHAP', ''], rows, 'No disk is assigned.'),
  ];
}

/**
 * @param {Host | Group} owner
 * @param {string} path
 * @param {HTMLElement} edit
 */
function ownerButtons({ name = '', target = '', chap }, path, edit) {
  return h(
    'div',
    { class: 'buttons' },
    button('Assign disk …', () => orToast(assignDisk({ to: path })), { kind: 'primary', key: 'assign' }),
    edit,
    button('Set CHAP …', () => setCHAP({ name: target, chap }, path), { key: 'chap' }),
    chap && button('Remove CHAP …', () => removeCHAP({ name: target, chap }, path), { key: 'no chap' }),
    button('Delete …', () => deleteEntry(name, path), { kind: 'danger', key: 'delete' }),
  );
}

/** @type {(name: string, all: Exports) => unknown} */
function hostDetails(name, all) {
  const host = all.hosts.find((other) => nameOf(other) === name);
  if (!host) return null;
  const rows = (host.paths ?? []).map((p) => [p.node, p.portal, p.address, String(p.sessions), pathState(p)]);
  const initiators = host.initiators?.map((initiator) => h('div', {}, initiator));
  const edit = button('Initiators …', () => editInitiators(host), { key: 'members' });
  const define = button('Define as host …', () => createHost(all, host.initiator), { key: 'define' });
  return [
    host.name
      ? [
          facts('Initiators', initiators, 'Group', host.group, 'CHAP for own disks', chapText(host.chap)),
          admin() && ownerButtons(host, hostPath(name), edit),
          diskTable(disksOf(host, all), host, all),
        ]
      : admin() && h('div', { class: 'buttons' }, define),
    h('h3', {}, 'Paths'),
    table('Paths', ['Node', 'Portal', 'Host address', 'Sessions', 'State'], rows, 'The host is not logged in.'),
    forgetButton(host),
  ];
}

/** @type {(name: string, all: Exports) => unknown} */
function groupDetails(name, all) {
  const group = all.groups.find((other) => other.name === name);
  if (!group) return null;
  const rows = membersOf(group, all).map((host) => [host.name, host.initiators?.join(', '), pathSummary(host)]);
  const edit = button('Hosts …', () => editHosts(group, all), { key: 'members' });
  return [
    facts('Target', group.target, 'CHAP', chapText(group.chap)),
    admin() && ownerButtons(group, groupPath(name), edit),
    diskTable(group.disks ?? [], group, all),
    h('h3', {}, 'Hosts'),
    table('Hosts', ['Host', 'Initiators', 'Paths'], rows, 'The group has no hosts.'),
  ];
}

/** @param {Host} host */
const forgetButton = (host) => admin() && lostPaths(host) > 0 && button('Forget …', () => forgetPaths(host));

/** @param {Host} host */
function forgetPaths(host) {
  ask({
    title: 'Forget lost paths',
    verb: 'Forget',
    about: `The warning about ${nameOf(host)} ends. Do this only if its paths were removed on purpose.`,
    act: async () => {
      await change('DELETE', `/hosts/${seg(nameOf(host))}/lost-paths`);
      return 'The lost paths are no longer expected';
    },
  });
}

/**
 * @param {() => Exports} latest
 * @returns {import('./targets.js').View}
 */
export function hostsView(latest) {
  /** @type {import('../list.js').Column<Host>[]} */
  const columns = [
    { name: 'Host', class: 'grow', cell: (host) => h('strong', {}, nameOf(host)) },
    {
      name: 'Group',
      class: 'admitted',
      cell: (host) => (host.name ? host.group : h('span', { class: 'dim' }, 'host not defined')),
    },
    { name: 'Disks', class: 'num', cell: (host) => host.name && plural(disksOf(host, latest()).length, 'disk') },
    { name: 'Nodes', class: 'admitted', cell: (host) => (host.nodes ?? []).join(', ') },
    { name: 'Paths', class: 'state', cell: pathSummary },
    { name: '', class: 'in-row', cell: forgetButton },
  ];
  /** @param {Host} host */
  const textOf = (host) => [
    host.name,
    host.group,
    host.initiators,
    host.alias,
    host.paths?.map((p) => `${p.node} ${p.address}`),
  ];
  return {
    name: 'Hosts',
    noun: 'host',
    create: ['New host …', () => createHost(latest())],
    rows: ({ hosts }) => hosts.map((host) => ({ ...host, text: textOf(host).join(' ') })),
    list: new List({
      label: 'hosts',
      columns,
      key: nameOf,
      open: (host) => liveDialog(nameOf(host), latest, (all) => hostDetails(nameOf(host), all)),
      empty: () => 'No host is defined or logged in.',
    }),
  };
}

/**
 * @param {() => Exports} latest
 * @returns {import('./targets.js').View}
 */
export function groupsView(latest) {
  /** @param {Group} g */
  const loggedIn = (g) => membersOf(g, latest()).filter((host) => host.sessions).length;
  /** @type {import('../list.js').Column<Group>[]} */
  const columns = [
    { name: 'Host group', class: 'grow', cell: (g) => h('strong', {}, g.name) },
    { name: 'Hosts', class: 'target', cell: (g) => g.hosts?.join(', ') },
    { name: 'Disks', class: 'num', cell: (g) => plural(g.disks?.length ?? 0, 'disk') },
    { name: 'State', class: 'admitted', cell: (g) => `${loggedIn(g)} of ${g.hosts?.length ?? 0} logged in` },
  ];
  return {
    name: 'Groups',
    noun: 'host group',
    create: ['New group …', () => createGroup(latest())],
    rows: ({ groups }) =>
      groups.map((g) => ({ ...g, text: [g.name, g.hosts, g.disks?.map((d) => d.image)].join(' ') })),
    list: new List({
      label: 'host groups',
      columns,
      key: (g) => g.name,
      open: (g) => liveDialog(g.name, latest, (all) => groupDetails(g.name, all)),
      empty: () => 'No host group. A group gives several hosts the same disks.',
    }),
  };
}
