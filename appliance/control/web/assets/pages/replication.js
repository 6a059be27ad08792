// Replication: the replicas with their points, and the paired sites.
import { admin, get, poll } from '../api.js';
import { sentence } from '../prose.js';
import {
  button,
  bytes,
  dialog,
  facts,
  fill,
  h,
  orToast,
  plural,
  problem,
  rate,
  refill,
  section,
  table,
  when,
} from '../ui.js';
import { copyable } from './command.js';
import { pointButtons, replicaButtons, roleButton } from './replica-actions.js';
import { newReplica } from './replica-form.js';
import { imagesOf, notices, replicaPath, rolePill, span, statePill } from './replica-words.js';
import { showSites } from './sites.js';
import { moment } from './times.js';

/** @typedef {Schema<'Replica'>} Replica */

/** @type {import('./index.js').Page} */
export const page = {
  path: 'replication',
  name: 'Replication',
  key: 'r',
  icon: 'M4 8h15M15 4l4 4-4 4M20 16H5M9 12l-4 4 4 4',
  after: 'protection',
  show(main, signal) {
    const notes = h('div', {});
    const replicas = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
    const sites = h('div', {});
    main.append(notes, h('div', { class: 'panels replication' }, replicas, sites));
    const load = async () => refill(replicas, replicasSection(await get('/replicas', { signal }), signal));
    poll(2000, signal, load, (e) => fill(notes, e && problem(e)));
    showSites(sites, signal);
  },
};

/**
 * @param {Replica[] | null} all
 * @param {AbortSignal} signal
 */
function replicasSection(all, signal) {
  const create = button('New replica …', () => orToast(newReplica()), { kind: 'primary', key: 'new' });
  const heads = ['Replica', 'This site', 'State', 'Lag', 'Last success', ''];
  const rows = (all ?? []).map((r) => replicaRow(r, signal));
  const empty = 'There are no replicas. A replica sends images to a paired site, which can then take over.';
  return section('Replicas', admin() && create, table('Replicas', heads, rows, empty));
}

/**
 * @param {Replica} r
 * @param {AbortSignal} signal
 */
function replicaRow(r, signal) {
  const sources = r.sources ?? [];
  const images = sources.length > 2 ? `${sources.length} images and folders of ${r.volume}` : imagesOf(r);
  const way = { primary: 'to', standby: 'from' }[/** @type {string} */ (r.role)] ?? 'with';
  return [
    [h('strong', {}, r.name), h('small', {}, images)],
    [rolePill(r), h('small', {}, `${way} site ${r.site}, every ${span(intervalOf(r))}`)],
    [statePill(r), r.test && h('small', {}, 'test in progress'), r.problem && h('small', {}, sentence(r.problem))],
    [r.newest ? span(r.behindNs) : '–', r.waiting > 0 && h('small', {}, `${bytes(r.waiting)} pending`)],
    r.lastSuccess ? moment(r.lastSuccess) : '–',
    h(
      'span',
      { class: 'row-buttons' },
      admin() && roleButton(r),
      button('Details', () => details(r, signal), { key: `details ${r.name}` }),
    ),
  ];
}

/**
 * intervalOf returns the time between points, which the primary sets.
 * @param {Replica} r
 */
function intervalOf(r) {
  return (r.role === 'standby' && r.remoteEveryNs) || r.everyNs;
}

/** @param {Replica} r */
function replicaFacts(r) {
  const later = intervalOf(r) !== r.everyNs && `after a failover ${span(r.everyNs)}`;
  const options = [r.rate && `at most ${rate(r.rate)}`, r.noHooks && 'without hooks', r.noCompress && 'uncompressed'];
  const hosts = [r.accessNote, r.strict && 'strict policy'].filter(Boolean).join('; ');
  const pairs = [
    ['This site', [rolePill(r), ' ', statePill(r)]],
    [r.role === 'standby' ? 'After a failover' : 'Images', imagesOf(r)],
    ['Remote site', `${r.site}, at ${r.remote}`],
    ['Interval', [span(intervalOf(r)), later, ...options].filter(Boolean).join(', ')],
    ['Hosts', hosts],
    ['Local retention', r.keep],
    ['Lag', r.newest ? `${span(r.behindNs)}, at point ${r.newest}` : 'no copy yet'],
    ['In progress', r.sending && `point ${r.sending}, ${bytes(r.waiting)} pending`],
    ['Last success', r.lastSuccess && when(r.lastSuccess)],
    ['Verified', r.verified?.ended ? when(r.verified.ended) : 'never'],
    ['Verifying', r.verifying && `${bytes(r.verifying.bytes)} so far`],
  ];
  return [notices([r.problem, ...(r.warnings ?? []), ...(r.verified?.findings ?? [])]), facts(...pairs.flat())];
}

/** @param {Schema<'ReplicaTestLUN'>} lun */
function cloneText({ number, image, production }) {
  if (production === number) return `LUN ${number}: ${image}`;
  return `LUN ${number}: ${image} (${typeof production === 'number' ? `LUN ${production}` : 'no LUN'} in production)`;
}

/** @param {Schema<'ReplicaTest'>} test */
function testFacts({ point, since, target, images, luns }) {
  const clones = (images ?? []).map((image, i) => h('div', {}, luns?.[i] ? cloneText(luns[i]) : image));
  const admit = h('a', { href: `#/targets?open=${encodeURIComponent(target)}` }, 'Open the target');
  const pairs = ['Point', `${point}, since ${when(since)}`, 'Target', copyable(target), 'Hosts', admit];
  return [h('h3', {}, 'Test'), facts(...pairs, 'Clones', clones)];
}

/** @param {Schema<'ReplicaPin'>} pin */
const pinNote = ({ reason, note, until }) =>
  h('small', {}, `Pinned${until ? ` until ${when(until)}` : ''}: ${note ?? reason}`);

/** @param {Replica} r */
function pointsTable(r) {
  const diverged = {
    class: 'pill warn',
    title: 'This point may contain writes that exist nowhere else. It never expires.',
  };
  const unverified = { class: 'pill warn', title: 'A repair may have changed its data. It never expires.' };
  const rows = (r.points ?? []).toReversed().map((p) => [
    [
      p.name,
      p.diverged && [' ', h('span', diverged, 'Diverged')],
      p.unverified && [' ', h('span', unverified, 'Unverified')],
      p.pins?.map(pinNote),
    ],
    when(p.taken),
    `${plural(p.images, 'image')}, ${bytes(p.size)}`,
    p.wire ? bytes(p.changed) : '–', // only a transfer measures it
    admin() && h('span', { class: 'row-buttons' }, pointButtons(r, p)),
  ]);
  const heads = ['Point', 'Taken', 'Contents', 'Changed', ''];
  return [h('h3', {}, 'Points at this site'), table('Points', heads, rows, 'There are no recovery points yet.')];
}

/**
 * @param {Replica} first
 * @param {AbortSignal} shown ends with the page
 */
function details(first, shown) {
  const end = new AbortController();
  const signal = AbortSignal.any([shown, end.signal]);
  const notes = h('div', {});
  const head = h('div', {}, replicaFacts(first));
  const actions = h('div', { class: 'buttons' });
  const rest = h('div', { class: 'replication' });
  const { close } = dialog(first.name, () => [notes, head, actions, rest], { wide: true, onclose: () => end.abort() });
  const load = async () => {
    /** @type {Replica} */
    const r = await get(replicaPath(first), { signal });
    refill(head, replicaFacts(r));
    refill(actions, admin() && replicaButtons(r, close));
    refill(rest, r.test && testFacts(r.test), pointsTable(r));
  };
  poll(2000, signal, load, (e) => fill(notes, e && problem(e)));
}
