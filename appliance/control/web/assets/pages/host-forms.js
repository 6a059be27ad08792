// The forms that define hosts and host groups, and give them disks.
import { change, get, seg } from '../api.js';
import { ask, h, newSecret } from '../ui.js';
import { spaceWarning } from './access.js';
import { askBeforeForce } from './force.js';
import { mapDisk } from './map-disk.js';

/** @typedef {Pick<import('./target.js').Exports, 'hosts' | 'groups' | 'targets'>} Known */
/** @typedef {import('../ui.js').Values} Values */
/** @typedef {import('../ui.js').Field} Field */

/** @param {string} [name] */
export const hostPath = (name = '') => `/hosts/${seg(name)}`;
/** @param {string} name */
export const groupPath = (name) => `/host-groups/${seg(name)}`;

/** @param {string} text */
const wordsOf = (text) => text.split(/[\s,;]+/).filter(Boolean);

/** @param {string} value */
const initiatorField = (value) => ({
  name: 'initiators',
  label: 'Initiator names',
  type: 'textarea',
  value,
  required: true,
  hint: 'One per line. On Linux, see /etc/iscsi/initiatorname.iscsi.',
});

/**
 * adoptFields offers the targets that a restore or a failover has created without their host or group.
 * @param {Known} all
 * @param {'host' | 'group'} kind
 * @returns {Field[]}
 */
function adoptFields({ targets }, kind) {
  const found = targets.filter((t) => !t.managedBy && t.name.startsWith(`iqn.2026-01.lunar.${kind}:`));
  const options = [['', 'None'], ...found.map((t) => [t.name, t.name])];
  return found.length ? [{ name: 'adopt', label: 'Adopt a restored target', type: 'select', options }] : [];
}

/**
 * memberFields has a checkbox for each host that is in the group or in no group.
 * @param {Known} all
 * @param {string} [group]
 */
function memberFields({ hosts }, group) {
  return hosts
    .filter((host) => host.name && (!host.group || host.group === group))
    .map((m) => ({ name: `member:${m.name}`, label: `Include host ${m.name}`, type: 'check', value: !!m.group }));
}

/** @param {Values} values */
const checkedMembers = (values) =>
  Object.keys(values).flatMap((key) => (key.startsWith('member:') && values[key] ? [key.split(':')[1]] : []));

/**
 * @param {Known} all
 * @returns {Field[]}
 */
function newGroupFields(all) {
  const hint = 'One per line: the name, then the initiator name. Example: pve1 iqn.1993-08.org.debian:01:a1';
  return [
    { name: 'group', label: 'Group name', required: true },
    ...memberFields(all),
    { name: 'newHosts', label: 'New hosts', type: 'textarea', hint },
  ];
}

/** @param {Values} values */
function saveNewGroup(values) {
  const lines = String(values.newHosts).split('\n').map(wordsOf);
  const newHosts = lines.filter((words) => words.length).map(([name, ...initiators]) => ({ name, initiators }));
  const { group: name, adopt } = values;
  return change('POST', '/host-groups', { name, hosts: checkedMembers(values), newHosts, adopt });
}

/** @param {Known} all */
export function createGroup(all) {
  ask({
    title: 'New host group',
    verb: 'Create',
    fields: [...newGroupFields(all), ...adoptFields(all, 'group')],
    act: (values) => saveNewGroup(values).then(() => `Host group ${values.group} is defined`),
  });
}

/**
 * @param {Known} all
 * @param {string} [initiator]
 */
export function createHost(all, initiator = '') {
  ask({
    title: 'New host',
    verb: 'Create',
    fields: [{ name: 'name', label: 'Name', required: true }, initiatorField(initiator), ...adoptFields(all, 'host')],
    act: async ({ name, initiators, adopt }) => {
      await change('POST', '/hosts', { name, initiators: wordsOf(initiators), adopt });
      return `Host ${name} is defined`;
    },
  });
}

/**
 * editMembers sends only the differences, so that it keeps another administrator's concurrent changes.
 * @param {{title: string, path: string, before: string[], fields: Field[], after: (v: Values) => string[]}} edit
 */
function editMembers({ title, path, before, fields, after }) {
  ask({
    title,
    verb: 'Save',
    about: fields.length ? 'Removed members lose access to the disks immediately.' : 'Create a host first.',
    fields,
    act: (values, form) => {
      const add = after(values).filter((member) => !before.includes(member));
      const remove = before.filter((member) => !after(values).includes(member));
      return askBeforeForce({ title, verb: 'Remove anyway', form }, async (force) => {
        await change('PATCH', path, { add, remove, force });
        return `${title} are saved`;
      });
    },
  });
}

/** @param {Schema<'Host'>} host */
export function editInitiators({ name, initiators }) {
  const before = initiators ?? [];
  const fields = [initiatorField(before.join('\n'))];
  editMembers({
    title: `Initiators of ${name}`,
    path: hostPath(name),
    before,
    fields,
    after: (v) => wordsOf(v.initiators),
  });
}

/**
 * @param {Schema<'HostGroup'>} group
 * @param {Known} all
 */
export function editHosts({ name, hosts }, all) {
  const fields = memberFields(all, name);
  editMembers({ title: `Hosts of ${name}`, path: groupPath(name), before: hosts ?? [], fields, after: checkedMembers });
}

/**
 * @param {string} name
 * @param {string} path
 */
export function deleteEntry(name, path) {
  ask({
    title: `Delete ${name}`,
    verb: 'Delete',
    danger: true,
    about: 'Its CHAP account and its empty target are also deleted.',
    act: () => change('DELETE', path).then(() => `${name} is deleted`),
  });
}

/**
 * assignDisk gives a disk to a host, a group or a new group. Each call can be repeated, so the form can be sent again
 * after a failure. CHAP is set before the disk is mapped.
 * @param {{image?: string, to?: string}} [preset] `to` is the API path of a host or a group
 */
export async function assignDisk({ image, to } = {}) {
  /** @type {[Schema<'Hosts'>, Schema<'Image'>[]]} */
  const [listed, images] = await Promise.all([get('/hosts'), image ? [] : get('/images').catch(() => [])]);
  const all = { hosts: listed.hosts ?? [], groups: listed.groups ?? [], targets: [] };
  const options = [
    ['', 'Choose …'],
    ...all.groups.map((g) => [groupPath(g.name), `Group ${g.name}`]),
    ...all.hosts.filter((host) => host.name).map((host) => [hostPath(host.name), `Host ${host.name}`]),
    ['new', 'New host group'],
  ];
  /** @param {Values} values */
  const isNew = (values) => values.to === 'new';
  /** @param {Values} values */
  const hasCHAP = (values) => isNew(values) && values.user;
  const names = images.map((i) => `${i.volume}/${i.path}`);
  const sharing = 'Hosts that share a disk must coordinate their writes, as VMFS and shared LVM do.';
  ask({
    title: 'Assign a disk',
    verb: 'Assign',
    fields: [
      { name: 'image', label: 'Image', value: image, options: names, required: true },
      { name: 'to', label: 'Assign to', type: 'select', options, value: to, required: true },
      ...[...newGroupFields(all), { name: 'user', label: 'CHAP user (optional)' }].map((f) => ({ ...f, shown: isNew })),
      ...newSecret('secret', 'Secret', '12 to 16 characters suit all initiators.').map((f) => ({
        ...f,
        shown: hasCHAP,
      })),
    ],
    preview: (v) => [spaceWarning(v.secret), !v.to.startsWith(hostPath()) && h('p', { class: 'about' }, sharing)],
    act: async (v, form) => {
      const path = isNew(v) ? groupPath(v.group) : v.to;
      if (isNew(v) && all.groups.some((g) => g.name === v.group.toLowerCase())) {
        throw new Error(`host group ${v.group} already exists; select it under “Assign to”`);
      }
      if (isNew(v)) await saveNewGroup(v);
      if (hasCHAP(v)) await change('PUT', `${path}/chap`, { user: v.user, secret: v.secret });
      return mapDisk(`${path}/disks`, { image: v.image }, form, (l) => `${l.image} is assigned as LUN ${l.number}`);
    },
  });
}
