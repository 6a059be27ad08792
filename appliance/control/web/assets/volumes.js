// Volumes: what they have left, who coordinates them, and what can be done with them.
import { get, change, poll, admin, session, volumePath, seg } from './api.js';
import { h, fill, refill, pill, bytes, bar, when, count, facts, table, section, button, ask, dialog, problem, plural, orToast } from './ui.js';
import { reason } from './prose.js';
import { diskPanel, eject, repair } from './disks.js';
import { grow, promised } from './capacity.js';
import { drainVolume } from './pages/drain.js';
import { convertSnapshots } from './pages/snapshot-format.js';
import { defragmentSetting, defragmentStatus } from './pages/auto-defragment.js';
import { copyTable, mirrorActions, mirrorFacts } from './pages/mirror.js';
import { readCacheTable } from './pages/read-cache.js';
import { changeSettings } from './pages/volume-settings.js';
import { backUpNow } from './pages/restore.js';

export function show(main, signal) {
  const notes = h('div', {});
  const body = h('div', { class: 'panels' }, h('p', { class: 'empty' }, 'Reading …'));
  const disks = admin() ? diskPanel(signal) : null;
  let scanned = null; // the volumes at the last scan of the disks
  main.append(notes, h('div', { class: 'panels' }, body, disks?.el));
  poll(2000, signal, async () => {
    const [volumes, backups, jobs, nodes] = await Promise.all([get('/volumes', { signal }), get('/backups', { signal }), get('/jobs', { signal }), get('/nodes', { signal })]);
    fill(notes);
    const names = volumes.map((v) => [v.name, v.size, v.growable, v.mirror?.copies.length]).join();
    disks?.offerMirror(nodes.filter((n) => n.role !== 'witness').length > 1);
    if (names !== scanned) disks?.scan();
    scanned = names;
    refill(body, volumes.length ? h('div', { class: 'cards' }, volumes.map((v) => card(v, nodes, signal)))
      : h('p', { class: 'empty' }, 'There are no volumes yet. ', admin() && 'Create a volume on a free disk below.'),
      backups.length > 0 && section('Backups in progress', null, table('Backups', ['Volume', 'Node', 'Snapshot', 'Started', 'Deadline', 'Read', ''], backups.map((b) => backupRow(b)))),
      jobs.length > 0 && section('Running tasks', null, table('Running tasks', ['Task', 'Object', 'Since', 'Done'], jobs.map((j) => [j.kind, j.object, when(j.since), j.waitsFor ? `Waits for ${j.waitsFor}` : j.total ? h('span', { class: 'progress' }, bar(j.done || 0, j.total, '', { neutral: true }), ` ${Math.round(((j.done || 0) / j.total) * 100)} %`) : '–']))));
  }, (e) => { if (e) fill(notes, problem(e)); });
}

function card(v, nodes, signal) {
  const action = (verb, open, kind) => button(`${verb} …`, () => open(v, nodes), { kind, key: `${verb} ${v.name}` });
  return h('article', { class: 'card' }, h('header', {}, h('h2', {}, v.name),
    h('span', { class: 'dim' }, nodes.length > 1 && `on ${session.node} `, pill(v.state, v.reason))),
    v.reason ? h('p', { class: 'about' }, reason(v, v.name, { advice: true })) : null,
    h('div', { class: 'space-left' }, bar(v.size - v.free, v.size, `${bytes(v.size - v.free)} of ${bytes(v.size)} used`), h('span', {}, v.size ? `${bytes(v.free)} free of ${bytes(v.size)}` : 'size unknown')),
    copyTable(v),
    facts('Coordinator', v.coordinator || 'currently none', 'File system', v.fileSystem, 'Fencing', v.fencing,
      ...(v.mirror ? mirrorFacts(v) : [`Disk on ${session.node}`, v.device]),
      `SAN paths of ${session.node}`, v.paths?.total > 1 ? sanPaths(v.paths) : null,
      'Allocation unit', v.allocationUnit ? bytes(v.allocationUnit) : null,
      'Snapshot format', v.snapshotFormat, 'Auto-defragment', defragmentSetting(v),
      'Read cache', v.readCache === false ? 'off' : null,
      'Can grow by', v.growable ? bytes(v.growable) : null, 'Auto-grow', v.autoGrow ? 'on, when the disk is enlarged' : null),
    h('div', { class: 'buttons small' }, button('Details', () => details(v.name, signal), { key: `details ${v.name}` }),
      h('a', { class: 'button', href: `#/images?volume=${seg(v.name)}`, 'data-key': `images ${v.name}` }, 'Images'),
      admin() && [mirrorActions(v), nodes.length > 1 && action('Move', move),
        !v.mirror && (nodes.length > 1 || v.state === 'Redirected') && action('Redirect', redirect),
        action('Grow', grow, v.growable ? 'primary' : ''), action('Back up', () => orToast(backUpNow(v.name))), action('Repair', repair), action('Rename', rename),
        action('Settings', () => orToast(changeSettings(v.name))), v.needsCopyBeforeWrite && action('Convert snapshots', convertSnapshots),
        action('Drain', () => orToast(drainVolume(v.name))), action('Eject', eject, 'danger')]));
}

// sanPaths shows how many of a node's paths work, or nothing if the node does not count them.
function sanPaths(paths) {
  if (!paths?.total) return null;
  const text = `${paths.working} of ${paths.total} working`;
  return paths.total > 1 && paths.working < paths.total ? h('span', { class: 'pill warn' }, text) : text;
}

function details(name, signal) {
  const end = new AbortController();
  signal.addEventListener('abort', () => end.abort());
  const images = h('span', {}, '…'); // asked once, since the node lists all images for it
  promised(name).then((text) => fill(images, text || 'unknown'));
  dialog(name, (close, body) => {
    poll(2000, end.signal, async () => {
      const v = await get(volumePath(name), { signal: end.signal });
      refill(body, facts('Coordinator', v.coordinator || 'currently none', 'Epoch', String(v.epoch), `Disk on ${session.node}`, v.device, 'WWID', h('code', {}, v.wwid), 'Created', when(v.created), 'Provisioned', images,
        'Defragmentation', defragmentStatus(v)),
        table('Nodes', ['Node', 'State', 'Reason', 'SAN paths', 'Disk size', 'Direct I/Os read / write',
          'Redirected I/Os read / write', 'Metadata'], v.nodes.map((n) => [h('strong', {}, n.node), pill(n.state, n.reason),
          reason(n, name) || '–', sanPaths(n.paths) || '–', n.deviceSize ? bytes(n.deviceSize) : '–',
          `${count(n.directRead.ios)} / ${count(n.directWrite.ios)}`, `${count(n.redirectedRead.ios)} / ${count(n.redirectedWrite.ios)}`, count(n.metadata.ios)]), 'No node has this volume.'),
        readCacheTable(v));
    }, (e) => { if (e) fill(body, problem(e)); });
    return h('p', { class: 'about' }, 'Querying all nodes …');
  }, { wide: true, onclose: () => end.abort() });
}

const canTakeOver = (v, n) => n.role !== 'witness' && n.name !== v.coordinator
  && (!v.mirror || v.mirror.copies.some((c) => c.node === n.name));

const move = (v, nodes) => ask({ title: `Move ${v.name}`, about: `Another node becomes the coordinator of ${v.name}: it mounts the file system and makes all file system ` +
  'changes. Initiators notice a short pause at most.', verb: 'Move',
  fields: [{ name: 'to', label: 'To', type: 'select', options: [['', 'best available node'], ...nodes.filter((n) => canTakeOver(v, n)).map((n) => [n.name, `${n.name} (${n.state})`])] }],
  act: async ({ to }) => { const m = await change('POST', `${volumePath(v.name)}/move`, { to }); return `${m.volume} is coordinated by ${m.node} now, epoch ${m.epoch}`; } });

const redirect = (v) => ask({ title: `Redirect ${v.name}`, about: 'Sends all I/O of this console’s node through the coordinator instead of directly to the LUN. Use this ' +
  'during maintenance of the node’s SAN path.', verb: 'Set',
  fields: [{ name: 'on', label: 'I/O of this node', type: 'select', value: 'on', options: [['on', 'through the coordinator'], ['off', 'directly to the LUN']] }],
  act: async ({ on }) => { await change('POST', `${volumePath(v.name)}/redirect`, { on: on === 'on' }); return `${v.name}: redirected I/O is ${on}`; } });

const rename = (v) => ask({ title: `Rename ${v.name}`, verb: 'Rename', about: 'Images keep their data and their LUNs; their names will begin with the new volume name.',
  fields: [{ name: 'name', label: 'Name', value: v.name, required: true }], act: async ({ name }) => { await change('POST', `${volumePath(v.name)}/rename`, { name }); return `${v.name} was renamed to ${name}`; } });

function tellBackup(b) {
  dialog(`Backup of ${b.volume} on ${b.node}`, () => [h('p', { class: 'about' }, `Read these on ${b.node}, with nbdcopy or qemu-img, until ${when(b.until)} at the latest:`),
    table('Images', ['Image', 'Size', 'URI'], b.images.map((i) => [i.image, bytes(i.size), h('code', {}, i.uri)]), 'The volume has no images.')], { wide: true });
}

function backupRow(b) {
  const images = b.images || [];
  const end = () => ask({ title: `End the backup of ${b.volume}`, about: b.to ? `${b.node} stops writing to ${b.to}.` : `${b.node} serves ${plural(images.length, 'image')}; tools that are still reading will be disconnected.`, verb: 'End', danger: true,
    act: async () => { await change('DELETE', `/backups/${seg(b.id)}`); return `The backup of ${b.volume} has ended`; } });
  return [h('strong', {}, b.volume), b.node, b.snapshot + (b.keep ? ' (kept)' : ''), when(b.begun), when(b.until), b.to ? '–' : bytes(images.reduce((n, i) => n + i.read, 0)),
    [b.to ? h('code', {}, b.to) : button('Show exports', () => tellBackup(b), { key: `where ${b.id}` }), ' ', admin() ? button('End …', end, { key: `end ${b.id}` }) : null]];
}
