// Mirrored volumes: the state of their copies, and the dialogs that create and maintain them.
import { change, get, seg, session, volumePath } from '../api.js';
import { sentence } from '../prose.js';
import { ask, bar, button, bytes, fill, h, orToast, rate, section, table, when } from '../ui.js';
import { askBeforeForce, askBeforeTakeOver } from './force.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'Volume'>} Volume */
/** @typedef {Schema<'MirrorCopy'>} Copy */
/** @typedef {Schema<'Disk'> & {node: string}} NodeDisk */

/** @type {Record<string, string>} */
const tones = { current: 'good', resyncing: 'warn', stale: 'warn' };

const maxCopies = 3;

/** @type {Record<string, string>} */
const damageLabels = { unreadable: 'Unreadable', different: 'Different', repaired: 'Repaired' };

const copiesOf = (/** @type {Volume} */ v) => v.mirror?.copies ?? [];
const mirrorPath = (/** @type {Volume} */ v) => `${volumePath(v.name)}/mirror`;

/** @param {number} seconds */
function timeLeft(seconds) {
  const minutes = Math.ceil(seconds / 60);
  if (seconds < 60) return `${Math.max(Math.ceil(seconds), 1)} s`;
  return minutes < 60 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

/** @param {Copy} c */
function copyDetail({ state, percent = 0, remaining = 0, rate: speed, reason, staleSince, readErrors }) {
  if (state === 'resyncing') {
    const left = speed ? `, ${timeLeft(remaining / speed)} left` : '';
    return [bar(percent, 100, '', { neutral: true }), ` ${percent} %${left}`];
  }
  return [
    reason && sentence(reason),
    staleSince && ` Lacks the writes since ${when(staleSince)}.`,
    readErrors ? ' Its disk has had unreadable sectors.' : null,
  ];
}

/** @param {Volume} v */
export function copyTable(v) {
  /** @type {(c: Copy, role?: string) => unknown[]} */
  const row = (c, role) => [
    [h('strong', {}, c.node), ' ', h('code', {}, c.device), role],
    [h('span', { class: `pill ${tones[c.state] ?? 'bad'}` }, c.state), ' ', copyDetail(c)],
  ];
  const rows = copiesOf(v).map((c) => row(c));
  if (rows.length === 1) rows.push([['No second copy'], [h('span', { class: 'pill warn' }, 'missing')]]);
  if (v.mirror?.replacement) rows.push(row(v.mirror.replacement, ' (replacement)'));
  return v.mirror && table(`Copies of ${v.name}`, ['Copy', 'State'], rows, 'The copies are unknown.');
}

/** @param {Schema<'MirrorDamage'>} d */
function damageText({ image, snapshot, file, offset, length }) {
  const owner = image ? `${snapshot ? `snapshot ${snapshot} of ` : ''}image ${image}` : file;
  return `${owner ?? "the file system's metadata"} (${bytes(length)} at byte ${offset})`;
}

/**
 * mirrorFacts returns names and values, in turns.
 * @param {Volume} v
 */
export function mirrorFacts({ mirror }) {
  const last = mirror?.verification;
  const outcome = last?.different ? `the copies differ in ${bytes(last.different)}` : 'the copies are equal';
  const repaired = last?.repaired ? `, ${bytes(last.repaired)} repaired` : '';
  const progress = `in progress, ${last?.percent ?? 0} %`;
  const verified = last && (last.finished ? `${when(last.finished)}, ${outcome}${repaired}` : progress);
  const damage = Object.entries(damageLabels).flatMap(([kind, label]) => {
    const ranges = (mirror?.damage ?? []).filter((d) => d.kind === kind);
    return [label, ranges.length ? ranges.map((d) => h('div', {}, damageText(d))) : null];
  });
  const limit = mirror?.resyncLimit ? rate(mirror.resyncLimit) : null;
  const waiting = mirror?.waiting ? sentence(mirror.waiting) : null;
  return ['Waiting', waiting, 'Resync limit', limit, 'Verification', verified, ...damage];
}

/**
 * mirrorActions returns the buttons that apply to the copies in their present state.
 * @param {Volume} v
 */
export function mirrorActions(v) {
  const copies = copiesOf(v);
  const current = copies.filter((c) => c.state === 'current').length;
  const hasRoom = copies.length < maxCopies && !v.mirror?.replacement;
  /** @type {(verb: string, open: (v: Volume) => unknown, kind?: string) => unknown} */
  const action = (verb, open, kind) => button(`${verb} …`, () => open(v), { kind, key: `${verb} ${v.name}` });
  return (
    v.mirror && [
      hasRoom && action('Add a copy', () => orToast(addCopy(v)), copies.length === 1 ? 'primary' : ''),
      hasRoom && current > 0 && action('Replace a disk', () => orToast(replaceDisk(v))),
      v.mirror.replacement && action('Cancel the replacement', cancelReplacement),
      current > 1 && action('Verify', verify),
      action('Resync limit', limitResync),
      copies.length > 1 && current > 0 && action('Remove a copy', removeCopy),
      current === 0 && action('Use a copy', useCopy, 'danger'),
    ]
  );
}

/**
 * readDisks returns the unused disks of the storage nodes that are up.
 * @param {(node: string) => boolean} [wanted]
 * @returns {Promise<NodeDisk[]>}
 */
async function readDisks(wanted = () => true) {
  /** @type {Schema<'Node'>[]} */
  const nodes = await get('/nodes');
  const asked = nodes.filter((n) => n.role !== 'witness' && n.present && wanted(n.name));
  const lists = asked.map(async ({ name }) => {
    /** @type {Schema<'Disk'>[]} */
    const disks = await get(`/nodes/${seg(name)}/disks`);
    return disks.filter((d) => ['Free', 'HasData'].includes(d.state)).map((d) => ({ ...d, node: name }));
  });
  return (await Promise.all(lists)).flat().sort((a, b) => Number(b.state === 'Free') - Number(a.state === 'Free'));
}

const diskName = (/** @type {NodeDisk} */ d) => `${d.node}:${d.path}`;
const mirrorDisk = (/** @type {NodeDisk} */ d) => ({ node: d.node, device: d.path });

/**
 * @param {string} name
 * @param {string} label
 * @param {NodeDisk[]} disks
 * @param {NodeDisk} preset
 */
function diskField(name, label, disks, preset) {
  const options = disks.map((d) => [diskName(d), `${diskName(d)}, ${bytes(d.size)}, ${d.detail || 'empty'}`]);
  return { name, label, type: 'select', options, value: diskName(preset) };
}

/**
 * checkUnchanged makes sure that the paths still name what the dialog shows: its list may be old.
 * @param {NodeDisk[]} chosen
 */
async function checkUnchanged(chosen) {
  const now = await readDisks();
  for (const d of chosen) {
    const same = now.some((o) => diskName(o) === diskName(d) && o.wwid === d.wwid && o.detail === d.detail);
    if (!same) throw new Error(`${diskName(d)} has changed since it was listed; open the dialog again`);
  }
}

/** @type {(disks: NodeDisk[], names: string[]) => NodeDisk[]} */
const named = (disks, names) => names.flatMap((name) => disks.filter((d) => diskName(d) === name));

const erasure = { loss: 'all of this data will be lost', unconfirmed: 'nothing was erased', confirm: 'erase' };

async function newMirror() {
  const disks = await readDisks();
  const second = disks.find((d) => d.node !== disks[0].node);
  if (!second) throw new Error('A mirror needs an unused disk on each of two nodes of a cluster');
  ask({
    title: 'New mirrored volume',
    verb: 'Create',
    about:
      'Each write goes to both disks, and the volume has the size of the smaller disk. The cluster needs three ' +
      'voters, such as two nodes and a witness. Disks without power-loss protection are safe, but write slowly.',
    fields: [
      { name: 'name', label: 'Name', hint: 'Default: Volume1, Volume2, …' },
      diskField('first', 'First disk', disks, disks[0]),
      diskField('second', 'Second disk', disks, second),
      {
        name: 'format',
        label: 'File system',
        type: 'select',
        options: [
          ['xfs', 'XFS, with snapshots and clones'],
          ['ext4', 'ext4'],
          ['', 'Keep: add an ejected mirror again'],
        ],
      },
    ],
    act: ({ name, format, ...values }, form) => {
      const chosen = named(disks, [values.first, values.second]);
      const both = chosen.map(diskName).join(' and ');
      const add = (/** @type {boolean} */ force, /** @type {import('./force.js').Form} */ sent) =>
        askBeforeTakeOver(both, sent, async (takeOver) => {
          await checkUnchanged(chosen);
          const mirror = chosen.map(mirrorDisk);
          const made = await change('POST', '/volumes', { device: '', name, format, force, takeOver, mirror });
          return `${made.name} is online`;
        });
      if (!format) return add(false, form);
      return askBeforeForce({ ...erasure, title: `Erase ${both}`, verb: 'Erase and create', form }, add);
    },
  });
}

export const newMirrorButton = () => button('New mirrored volume …', () => orToast(newMirror()), { key: 'mirror' });

/**
 * mirrorOffer proposes a mirror, unless this node is known to have a path to a SAN.
 * @param {AbortSignal} signal
 */
export function mirrorOffer(signal) {
  const offer = h('div', { hidden: true });
  const about =
    'For high availability without a SAN, mirror a volume between the local disks of two nodes, ' +
    'once the cluster has three members. One of them can be a witness.';
  fill(offer, section('Storage without a SAN', newMirrorButton(), h('p', { class: 'empty' }, about)));
  get(`/nodes/${seg(session.node)}/san`, { signal }).then(
    (/** @type {Schema<'SAN'>} */ san) => {
      offer.hidden = Boolean(san.paths?.length);
    },
    () => {
      offer.hidden = false; // the SAN step reports the fault
    },
  );
  return offer;
}

/** @type {(v: Volume, node: string) => boolean} */
const hasCopy = (v, node) => copiesOf(v).some((c) => c.node === node);

/**
 * askForDisk lets the user choose a disk to overwrite, and posts it to path.
 * @param {NodeDisk[]} disks
 * @param {{title: string, verb: string, about: string, path: string, done: (d: NodeDisk) => string}} dialog
 */
const askForDisk = (disks, { path, done, ...dialog }) =>
  ask({
    ...dialog,
    fields: [diskField('disk', 'Disk', disks, disks[0])],
    act: ({ disk }, form) => {
      const chosen = named(disks, [disk]);
      const verb = `Erase and ${dialog.verb.toLowerCase()}`;
      return askBeforeForce({ ...erasure, title: `Erase ${disk}`, verb, form }, (force, sent) =>
        askBeforeTakeOver(disk, sent, async (takeOver) => {
          await checkUnchanged(chosen);
          await change('POST', path, { ...mirrorDisk(chosen[0]), force, takeOver });
          return done(chosen[0]);
        }),
      );
    },
  });

/** @param {Volume} v */
async function addCopy(v) {
  const disks = await readDisks((node) => !hasCopy(v, node));
  if (!disks.length) throw new Error('No other node has an unused disk');
  askForDisk(disks, {
    title: `Add a copy of ${v.name}`,
    verb: 'Add',
    about:
      'The disk is overwritten. The volume stays in use while the new copy resyncs.' +
      (copiesOf(v).length > 1 ? ' To replace a server, remove its copy once the new one is current.' : ''),
    path: `${mirrorPath(v)}/copies`,
    done: (d) => `${v.name} has a new copy on ${d.node}`,
  });
}

/** @param {Volume} v */
async function replaceDisk(v) {
  const disks = await readDisks((node) => hasCopy(v, node));
  if (!disks.length) throw new Error('No node with a copy has an unused disk');
  askForDisk(disks, {
    title: `Replace a disk of ${v.name}`,
    verb: 'Replace',
    about:
      "Choose the new disk, which is overwritten. It takes the place of its node's copy once it has been filled. " +
      'The old disk stays in use until then.',
    path: `${mirrorPath(v)}/replacement`,
    done: (d) => `${diskName(d)} is being filled`,
  });
}

/** @param {Volume} v */
const cancelReplacement = (v) =>
  ask({
    title: `Cancel the replacement in ${v.name}`,
    verb: 'Release the new disk',
    about: 'The copy stays on its old disk.',
    act: async () => {
      await change('DELETE', `${mirrorPath(v)}/replacement`);
      return `The replacement in ${v.name} is canceled`;
    },
  });

/**
 * @param {Volume} v
 * @param {(c: Copy) => boolean} preferred
 */
function copyField(v, preferred) {
  const options = copiesOf(v).map((c) => [c.node, `${c.node} (${c.state})`]);
  return { name: 'node', label: 'Copy on', type: 'select', options, value: copiesOf(v).find(preferred)?.node };
}

/**
 * copyToRemove proposes the copy whose removal costs the least.
 * @param {Volume} v
 */
const copyToRemove = (v) =>
  copiesOf(v).find((c) => !['current', 'resyncing'].includes(c.state)) ??
  copiesOf(v).find((c) => c.state === 'resyncing') ??
  copiesOf(v).find((c) => c.readErrors) ??
  copiesOf(v).find((c) => c.node !== v.coordinator);

/** @param {Volume} v */
const removeCopy = (v) =>
  ask({
    title: `Remove a copy of ${v.name}`,
    verb: 'Remove',
    danger: true,
    about:
      copiesOf(v).length > 2
        ? 'The volume continues with the other copies. It keeps its redundancy only if both of them are current.'
        : 'The volume continues with the other copy, and has no redundancy until you add a copy.',
    fields: [copyField(v, (c) => c.node === copyToRemove(v)?.node)],
    act: async ({ node }) => {
      await change('DELETE', `${mirrorPath(v)}/copies/${seg(node)}`);
      return `The copy of ${v.name} on ${node} is removed`;
    },
  });

/** @param {Volume} v */
const useCopy = (v) =>
  ask({
    title: `Use a copy of ${v.name}`,
    verb: 'Continue',
    about:
      'A current copy serves by itself when it returns. Do this only if none can return, or if Lunar cannot tell ' +
      'which copy is current. The next step shows which writes may be missing, and asks you to confirm.',
    fields: [copyField(v, (c) => !['offline', 'failed'].includes(c.state))],
    act: ({ node }, form) => {
      const title = `Use the copy on ${node}`;
      const question = { title, verb: 'Accept the loss', flag: '--accept-loss', confirm: v.name, form };
      return askBeforeForce(question, async (acceptLoss) => {
        await change('POST', `${mirrorPath(v)}/use`, { node, acceptLoss });
        return `${v.name} uses the copy on ${node}`;
      });
    },
  });

/** @param {Volume} v */
const verify = (v) =>
  ask({
    title: `Verify ${v.name}`,
    verb: 'Start',
    about:
      'The disks are read and compared in the background, and unreadable sectors are repaired from another copy. ' +
      'The volume stays in use.',
    act: async () => {
      await change('POST', `${mirrorPath(v)}/verify`);
      return `The verification of ${v.name} has started`;
    },
  });

/** @param {Volume} v */
const limitResync = (v) =>
  ask({
    title: `Resync limit of ${v.name}`,
    verb: 'Set',
    about: 'A lower limit leaves more bandwidth to hosts, but the volume has one current copy for longer.',
    fields: [{ ...bandwidthField(v.mirror?.resyncLimit), hint: 'Leave empty for the default' }],
    act: async ({ bandwidth }) => {
      await change('PUT', `${mirrorPath(v)}/limit`, { bandwidth });
      return `Resyncs of ${v.name} ${bandwidth ? `are limited to ${rate(bandwidth)}` : 'have the default limit'}`;
    },
  });
