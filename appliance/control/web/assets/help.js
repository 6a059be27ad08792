// Tasks, words and keys. The console loads nothing from elsewhere, so its help is here.
import { h, section, facts } from './ui.js';

export const tasks = [
  ['Give a host a disk', 'volumes', 'Make a volume of a free disk. Create or upload an image on it. Create a target, map the image in it, and allow the host\'s initiator name.'],
  ['A host cannot log in', 'events?view=refused', 'Refused logins name the host and the cause. Open one to allow the host.'],
  ['Ask hosts for a secret', 'targets?view=targets', 'Open the target and set CHAP.'],
  ['Undo a change in a guest', 'images', 'Open the image and take a snapshot first. Revert to it later, or clone it to get at single files.'],
  ['A volume is filling up', 'images', 'Thin images grow as guests write, and writes fail on a full volume. Delete images or snapshots, or run fstrim in the guests.'],
  ['Service a node', 'map', 'Drain it, so that other nodes coordinate its volumes. Resume it afterwards.'],
  ['Automate a task', 'api', 'Look up the call, and make a token for it on a node.'],
  ['I/O is slow', 'live', 'Look for the busiest LUNs and initiators, and for redirected I/O.'],
];

export const glossary = [
  ['Volume', 'A disk with a file system that all nodes use at once. It holds images.'],
  ['Image', 'A file on a volume that a host sees as a disk. A thin one occupies only what was written.'],
  ['Target', 'What a host logs in to by iSCSI. It offers images as numbered LUNs.'],
  ['Initiator', 'A host\'s iSCSI client, known by a name that begins with iqn.'],
  ['Coordinator', 'The one node that has a volume mounted and allocates its blocks.'],
  ['Direct', 'A node reads and writes the disk by its own path.'],
  ['Redirected', 'A node sends its I/O through the coordinator. That is safe, and slower.'],
  ['Epoch', 'A number that rises each time a volume gets a coordinator.'],
  ['Fencing', 'Keeping a lost node from writing before another takes over.'],
  ['p50, p99', 'The time within which half, or 99 %, of the commands were answered.'],
];

export function show(main, signal, pages) {
  const keys = [...pages.map((p) => [`g ${p.key}`, p.name]), ['Ctrl K', 'Search everything'],
    ['/', 'Search this list'], ['n', 'New image, target, …'], ['↑ ↓ Enter', 'Move and open in lists'],
    ['Esc', 'Close a dialog']];
  main.append(h('div', { class: 'panels help' },
    section('Tasks', null, facts(...tasks.flatMap(([name, page, how]) => [h('a', { href: `#/${page}` }, name), how]))),
    section('Glossary', null, facts(...glossary.flat())),
    section('Keyboard shortcuts', null, h('dl', { class: 'keys' }, keys.map(([key, what]) => h('div', {},
      h('dt', {}, key.split(' ').map((k) => h('kbd', {}, k))), h('dd', {}, what)))))));
}
