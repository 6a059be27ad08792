// Tasks, words and keys. The console loads nothing from elsewhere, so its help is here.
import { facts, h, section } from '../ui.js';
import { rootCommand } from './command.js';

/** @typedef {{path: string, name: string, key: string}} Place */

// Each task has a name, the page where it is done, and how.
const storageTasks = [
  [
    'Give a host a disk',
    'volumes',
    'Create a volume on a free disk. Create or upload an image on the volume. Open the image, choose ' +
      '“Assign to hosts”, and select a host or a host group.',
  ],
  [
    'Connect a host',
    'targets',
    'Enter one of the portals on the host. “Connect a host” on a target shows the commands.',
  ],
  [
    'A host cannot log in',
    'events?view=refused',
    'Refused logins show the host and the cause. Open an entry to allow the host.',
  ],
  ['Require host authentication', 'targets?view=targets', 'Open the target and set CHAP.'],
  [
    'A volume is filling up',
    'images',
    'Thin images grow as guests write, and writes fail on a full volume. Delete images or snapshots, or run fstrim ' +
      'in the guests.',
  ],
  ['I/O is slow', 'live', 'Look for the busiest LUNs and initiators, and for redirected I/O.'],
  ['A VM was slow last night', 'history', 'Choose the time span, and compare the latency of the images and hosts.'],
];

const protectionTasks = [
  [
    'Back up every night',
    'protection',
    'Create a schedule that backs up a volume to a destination. A snapshot is not a backup: it is lost with ' +
      'its volume.',
  ],
  [
    'Restore an image',
    'protection?view=points',
    'Choose a restore point and the image. Restore it as a new image or in place.',
  ],
  [
    'Check that backups work',
    'protection?view=points',
    'Verify the backups, and periodically restore an image under another name.',
  ],
  [
    'Undo a change in a guest',
    'images',
    'Open the image and take a snapshot first. Revert to the snapshot later, or clone it to recover individual ' +
      'files.',
  ],
  [
    'Recover a deleted image',
    'snapshots?view=deleted',
    'The snapshots of a deleted image are kept. Recover the image from a snapshot.',
  ],
  [
    'Set up disaster recovery',
    'replication',
    'Pair with a second cluster, create a replica, and test failover at that site.',
  ],
  ['Resume backups after a failover', 'protection', 'Approve the schedules that came from the other site.'],
];

const clusterTasks = [
  ['Get notified of problems', 'alerts', 'Add a channel for e-mail, Slack, Teams or a webhook, and test it.'],
  ['Find out what went wrong', 'events?severity=warning', 'Filter the events by severity, time and text.'],
  ['See who did what', 'audit', 'The audit log records each change, with its user, address and result.'],
  ['Add a node', 'map', 'The table of nodes shows the commands, which need root.'],
  [
    'Put a node into maintenance',
    'map',
    'Drain the node, so that other nodes coordinate its volumes. Resume it afterwards.',
  ],
  ['A node has failed permanently', 'map', 'Make sure that the node is powered off, then evict it.'],
  ['Automate a task', 'api', 'Look up the API call, and create a token on the Tokens page.'],
];

export const tasks = [...storageTasks, ...protectionTasks, ...clusterTasks];

export const glossary = [
  ['Volume', 'A disk with a file system that all nodes use at once. It holds images.'],
  [
    'Image',
    'A file on a volume that a host sees as a disk. A thin-provisioned image uses space only for written data.',
  ],
  ['Snapshot', 'A point-in-time copy of an image, on the same volume.'],
  ['Restore point', "The copies of a volume's images that one backup has written to a destination."],
  ['Replica', 'Images replicated to a second site. The primary serves the images; the standby keeps recovery points.'],
  ['Target', 'The iSCSI endpoint that a host logs in to. It presents images as numbered LUNs.'],
  ['Portal', 'An address and port on which a node accepts iSCSI logins.'],
  ['Initiator', "A host's iSCSI client, known by a name that begins with iqn."],
  ['Coordinator', 'The one node that has a volume mounted and allocates its blocks.'],
  ['Direct', 'A node reads and writes the disk over its own path.'],
  ['Redirected', 'A node sends its I/O through the coordinator. This is safe, but slower.'],
  ['Voter', 'A node with a vote in the cluster database. I/O stops without quorum, which is a majority of the voters.'],
  ['Epoch', 'A number that increases each time a volume is assigned a coordinator.'],
  ['Fencing', 'Preventing a failed node from writing before another node takes over.'],
  ['p50, p99', 'The latency within which 50 % or 99 % of the commands completed.'],
];

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} _signal
 * @param {Place[]} pages those that the user sees
 */
export function show(main, _signal, pages) {
  const sections = [
    tasksSection('Disks and hosts', storageTasks, pages),
    tasksSection('Backup and restore', protectionTasks, pages),
    tasksSection('The cluster', clusterTasks, pages),
    manualSection(),
    section('Glossary', null, facts(...glossary.flat())),
    keysSection(pages),
  ];
  main.append(h('div', { class: 'panels help' }, sections));
}

/**
 * @param {string} title
 * @param {string[][]} some
 * @param {Place[]} pages
 */
function tasksSection(title, some, pages) {
  const pairs = some.flatMap(([name, address, how]) => {
    const visible = pages.some(({ path }) => path === address.split('?')[0]);
    return [visible ? h('a', { href: `#/${address}` }, name) : name, how];
  });
  return section(title, null, facts(...pairs));
}

function manualSection() {
  const about = h(
    'div',
    { class: 'prose' },
    h('p', {}, h('a', { href: '#/manual' }, 'Read or search the manual'), '. It needs no internet access.'),
    h('p', {}, 'Each node has the manual in ', h('code', { class: 'value' }, '/usr/share/doc/lunar'), '.'),
    rootCommand(['man', 'lunarctl'], 'For all commands, on a node:'),
  );
  return section('The manual', null, about);
}

/** @param {Place[]} pages */
function keysSection(pages) {
  const keys = [
    ...pages.map((p) => [`g ${p.key}`, p.name]),
    ['Ctrl K', 'Search everything'],
    ['/', 'Search this list'],
    ['n', 'New image, target, …'],
    ['↑ ↓ Enter', 'Move and open in lists'],
    ['Esc', 'Close a dialog'],
  ];
  const items = keys.map(([key, what]) => {
    const caps = key.split(' ').map((cap) => h('kbd', {}, cap));
    return h('div', {}, h('dt', {}, caps), h('dd', {}, what));
  });
  return section('Keyboard shortcuts', null, h('dl', { class: 'keys' }, items));
}
