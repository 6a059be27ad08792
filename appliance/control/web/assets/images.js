// Images: any number of them, and the snapshots of each.
import { get, change, poll, admin, imagePath, targetPath, seg } from './api.js';
import {
  h, fill, refill, bytes, bar, when, facts, table, button, ask, dialog, orToast, problem, tallyOf, parameter,
} from './ui.js';
import { assignDisk } from './pages/host-forms.js';
import { List, search, matches } from './list.js';
import { withOvercommit } from './capacity.js';
import { imageActions } from './pages/bulk.js';
import { historyLink } from './pages/io-history.js';
import { askBeforeForce } from './pages/force.js';
import { editLimit, limitText, showLimits } from './pages/limits.js';
import { mapDisk } from './pages/map-disk.js';
import { gapsOfList } from './pages/partial.js';
import { moveImage, movesPanel } from './pages/moves.js';
import { recoveredPanel } from './pages/recovered.js';
import { agesEvery, backupButtons, lastSaved, readAges } from './pages/saved.js';
import { snapshotRow } from './pages/snapshot-actions.js';
import { download, unverifiedNotice, uploadImage, volumeField } from './pages/transfer.js';

const nameOf = (i) => `${i.volume}/${i.path}`;

let ages = null; // when the images were saved; null while that is not known

export function show(main, signal) {
  ages = null;
  let all = null, words = [], volumes = [];
  let volume = parameter('volume'), wanted = parameter('open');
  const notes = h('div', {}), gaps = h('div', {});
  const tally = h('span', { class: 'tally', role: 'status' });
  const pick = h('select', { 'aria-label': 'Volume', onchange: () => { volume = pick.value; draw(); } });
  const again = () => load().catch((e) => fill(notes, problem(e)));
  const list = new List({
    label: 'images', key: nameOf, open: (i) => details(i, signal, again),
    empty: () => (all === null ? 'Reading …' : words.length || volume ? 'No image matches.' : 'There are no images yet.'),
    actions: admin() && ((images) => imageActions(images.map(nameOf))),
    columns: [
      { name: 'Image', class: 'grow', cell: (i) => [h('span', { class: 'dim' }, `${i.volume}/`), h('strong', {}, i.path)] },
      { name: 'Size', class: 'num', cell: (i) => bytes(i.size) },
      { name: 'Allocated', class: 'used', cell: (i) => [bar(i.allocated, i.size, `${bytes(i.allocated)} allocated`, { neutral: true }), ` ${bytes(i.allocated)}`] },
      { name: 'Mapped as', class: 'mapped', cell: (i) => (i.mapped?.length ? i.mapped.map((m) => `LUN ${m.lun} of ${m.target}`).join(', ') : h('span', { class: 'dim' }, 'not mapped')) },
      { name: 'Snapshots', class: 'num snapshots', cell: (i) => i.snapshots || h('span', { class: 'dim' }, i.snapshots === 0 ? 'none' : '–') },
      { name: 'Last backup', class: 'last-saved', cell: (i) => lastSaved(i, ages) },
      ...(admin() ? [{ name: '', class: 'image-actions', cell: (i) => rowActions(nameOf(i), again) }] : []),
    ],
  });
  signal.addEventListener('abort', () => list.end());
  const draw = () => {
    const seen = (all || []).filter((i) => (!volume || i.volume === volume) && matches(i.lower, words));
    tally.textContent = all === null ? '' : tallyOf(seen.length, all.length, 'image');
    list.show(seen);
  };
  const load = async () => {
    const [images, vs, snapshots] = await Promise.all([
      get('/images', { signal }), get('/volumes', { signal }), get('/snapshots?brief=true', { signal }).catch(() => null)]);
    all = images;
    if (snapshots) countSnapshots(all, snapshots);
    fill(gaps, gapsOfList(vs));
    for (const i of all) i.lower = `${nameOf(i)} ${(i.mapped || []).map((m) => m.target).join(' ')}`.toLowerCase();
    const names = vs.map((v) => v.name);
    if (names.join() !== volumes.join()) {
      volumes = names;
      fill(pick, h('option', { value: '' }, 'all volumes'), names.map((n) => h('option', { value: n, selected: n === volume }, n)));
    }
    draw();
    const image = wanted && all.find((i) => nameOf(i) === wanted);
    if (image) details(image, signal, again);
    wanted = '';
  };
  main.append(notes, gaps, h('div', { class: 'tools' }, search('images', (w) => { words = w; draw(); }), pick, tally, h('span', { class: 'space' }),
    button('QoS limits …', () => showLimits(signal), { key: 'limits' }),
    admin() ? button('Upload …', () => uploadImage(volume).catch((e) => fill(notes, problem(e)))) : null,
    admin() ? button('New image …', () => create(volume, again).catch((e) => fill(notes, problem(e))), { kind: 'primary', key: 'new' }) : null), list.el);
  if (list.selection) main.append(list.selection.bar);
  gaps.after(recoveredPanel(signal, again), movesPanel(signal, again));
  draw();
  poll(agesEvery, signal, async () => { ages = await readAges(signal); draw(); }, (e) => { if (e) ages = null; });
  poll(5000, signal, async () => { await load(); fill(notes); }, (e) => { if (e) fill(notes, problem(e)); });
}

function countSnapshots(images, snapshots) {
  const byImage = Map.groupBy(snapshots, nameOf);
  for (const i of images) i.snapshots = byImage.get(nameOf(i))?.length ?? 0;
}

// The keyboard reaches these actions by the image's dialog.
function rowActions(name, again) {
  const action = (text, label, onclick) =>
    h('button', { type: 'button', class: 'button', tabindex: -1, 'aria-label': `${label} ${name}`, onclick }, text);
  return h('span', { class: 'buttons small' },
    action('Snapshot', 'Take a snapshot of', () => snapshot(name, again)),
    action('Download', 'Download', () => download(name)));
}

const create = async (volume, again) => ask({ title: 'New image', verb: 'Create', fields: [
  await volumeField(volume),
  { name: 'path', label: 'Name', required: true, hint: 'such as web.img, or folder/web.img' },
  { name: 'size', label: 'Size', type: 'size', required: true, value: 2 ** 30 },
  { name: 'thick', label: 'Thick provisioning', type: 'check', hint: 'allocates all blocks now, instead of on first write' }],
act: async (v) => {
  await change('POST', '/images', { image: `${v.volume}/${v.path}`, size: v.size, thick: v.thick });
  again();
  return withOvercommit(v.volume, `${v.volume}/${v.path} is created`);
} });

function details(image, signal, again) {
  const name = nameOf(image);
  const end = new AbortController();
  signal.addEventListener('abort', () => end.abort());
  const box = dialog(name, (close, body) => {
    const head = h('div', {}), shots = h('div', {});
    const tell = (i) => refill(head, facts('Size', bytes(i.size), 'Allocated', bytes(i.allocated), 'Changed', when(i.modified), 'Last backup', lastSaved(i, ages),
      ...(i.extents ? ['Extents', i.extents.toLocaleString('en') + (i.crowded ? ', which reduces performance' : '')] : []),
      'Performance', h('a', { href: historyLink({ name }) }, 'Show history'),
      'QoS limit', limitText(i.limit), 'Mapped as', i.mapped?.length ? i.mapped.map((m) => h('div', {}, `LUN ${m.lun} of ${m.target}`)) : 'not mapped'));
    tell(image); // show the list's data first, so that the buttons do not move
    const look = async () => {
      const [i, snapshots] = await Promise.all([get(imagePath(name), { signal: end.signal }), get(`/snapshots?volume=${seg(image.volume)}`, { signal: end.signal })]);
      image = i;
      tell(i);
      refill(shots, h('h3', {}, 'Snapshots'), table('Snapshots', ['Name', 'Taken', 'Exclusive data', ''],
        snapshots.filter((s) => s.path === image.path).sort((a, b) => (a.taken < b.taken ? 1 : -1)).map((s) => snapshotRow(s, done)), 'None.'));
    };
    const done = () => { again(); look().catch((e) => fill(shots, problem(e))); };
    const gone = () => { again(); close(); };
    poll(3000, end.signal, look, (e) => { if (e) fill(head, problem(e)); });
    const actions = !admin() ? null : h('div', { class: 'buttons' },
      button('Snapshot …', () => snapshot(name, done), { kind: 'primary', key: 'snapshot' }), button('Resize …', () => resize(image, done), { key: 'resize' }),
      button('Clone …', () => clone(name, done), { key: 'clone' }), button('Map …', () => map(name, done), { key: 'map' }),
      button('Assign to hosts …', () => orToast(assignDisk({ image: name })), { key: 'assign' }),
      button('Unmap …', () => unmap(image, done), { key: 'unmap' }), button('Rename …', () => rename(name, gone), { key: 'rename' }),
      button('QoS limit …', () => editLimit(name, image.limit, done), { key: 'limit' }),
      backupButtons(image, ages),
      button('Download …', () => download(name), { key: 'download' }),
      button('Move …', () => orToast(moveImage(image, gone)), { key: 'move' }),
      button('Delete …', () => remove(image, gone), { kind: 'danger', key: 'delete' }));
    return [head, actions, shots];
  }, { wide: true, onclose: () => end.abort() });
  return box;
}

const snapshot = (name, done) => ask({ title: `Snapshot of ${name}`, verb: 'Take snapshot', about: 'Captures the image at a single point in time, while all nodes continue to write.',
  fields: [{ name: 'name', label: 'Name', hint: 'Default: the current time' }, { name: 'no_hooks', type: 'check', label: 'Do not run the image\'s hook' }],
  act: async (v) => { const s = await change('POST', '/snapshots', { images: [name], name: v.name, no_hooks: v.no_hooks }); done(); return `Snapshot ${s.name}: I/O was held for ${(s.hold_ns / 1e6).toFixed(1)} ms${(s.warnings || []).map((w) => `; ${w}`).join('')}`; } });

const resize = (image, done) => ask({ title: `Resize ${nameOf(image)}`, verb: 'Resize', about: `The current size is ${bytes(image.size)}. Initiators are notified of the change. Grow the guest’s file ` +
  'system from within the guest.',
  fields: [{ name: 'size', label: 'New size', type: 'size', value: image.size, required: true }],
  act: ({ size }, form) => askBeforeForce({ title: `Shrink ${nameOf(image)}`, verb: 'Shrink anyway', form }, async (force) => {
    await change('PATCH', imagePath(nameOf(image)), { size, force });
    done();
    return withOvercommit(image.volume, `${nameOf(image)} was resized to ${bytes(size)}`);
  }) });

export const clone = (from, done, unverified = false) => ask({ title: `Clone ${from}`, verb: unverified ? 'Clone unverified snapshot' : 'Clone',
  about: `${unverified ? `${unverifiedNotice} ` : ''}The clone shares blocks with its source until one of them is written.`,
  fields: [{ name: 'image', label: 'New image', value: `${from.split('@')[0].replace(/(\.[^./]*)?$/, '-copy$1')}`, required: true }],
  act: async ({ image }) => { await change('POST', '/images', { image, from, unverified: unverified || undefined }); done(); return withOvercommit(image.split('/')[0], `${image} is a clone of ${from}`); } });

export async function map(image, done) {
  let targets = [];
  try { targets = await get('/targets'); } catch { /* then the name is typed */ }
  return ask({ title: `Map ${image}`, verb: 'Map', about: image.includes('@') ? 'A snapshot is mapped read-only.' : null,
    fields: [{ name: 'target', label: 'Target', options: targets.map((t) => t.name), value: targets.length === 1 ? targets[0].name : '', required: true }, { name: 'lun', label: 'LUN', pattern: '[0-9]*', hint: 'Default: assigned automatically' }],
    act: (v, form) => mapDisk(`${targetPath(v.target)}/luns`, { image, lun: v.lun === '' ? null : Number(v.lun) }, form,
      (l) => { done(); return `${image} is LUN ${l.number} of ${v.target}`; }) });
}

const unmap = (image, done) => ask({ title: `Unmap ${nameOf(image)}`, verb: 'Unmap', danger: true, about: image.mapped?.length ? 'The image is not deleted.' : 'The image is not mapped.',
  fields: [{ name: 'where', label: 'From', type: 'select', options: (image.mapped || []).map((m) => [`${m.lun} ${m.target}`, `LUN ${m.lun} of ${m.target}`]) }],
  act: ({ where }, form) => askBeforeForce({ title: `Unmap ${nameOf(image)}`, verb: 'Unmap anyway', form }, async (force) => {
    const [lun, target] = where.split(' ');
    await change('DELETE', `${targetPath(target)}/luns/${lun}?force=${force}&image=${encodeURIComponent(nameOf(image))}`);
    done();
    return `${nameOf(image)} is unmapped`;
  }) });

const rename = (name, gone) => ask({ title: `Rename ${name}`, verb: 'Rename', fields: [{ name: 'name', label: 'New name', value: name, required: true, hint: 'on the same volume' }],
  act: async (v) => { await change('PATCH', imagePath(name), { name: v.name }); gone(); return `${name} was renamed to ${v.name}`; } });

const remove = (image, gone) => ask({
  title: `Delete ${nameOf(image)}`, verb: 'Delete', danger: true,
  about: `${image.allocated ? `Its ${bytes(image.allocated)} of data will be permanently lost` : 'The image holds no data'}. Its snapshots are kept.`,
  act: (_, form) => askBeforeForce({ title: `Delete ${nameOf(image)}`, verb: 'Delete anyway', form }, async (force) => {
    await change('DELETE', `${imagePath(nameOf(image))}?force=${force}`);
    gone();
    return `${nameOf(image)} is deleted`;
  }),
});
