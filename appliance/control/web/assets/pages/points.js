// The restore points of a destination.
import { admin, get } from '../api.js';
import { List, matches, search } from '../list.js';
import { sentence } from '../prose.js';
import {
  button,
  bytes,
  dialog,
  facts,
  fill,
  h,
  orToast,
  parameter,
  plural,
  problem,
  tabs,
  tallyOf,
  when,
} from '../ui.js';
import { rootCommand } from './command.js';
import { destinationKey, fromFlags, howToOffer, isHere, readOffer } from './destinations.js';
import { mapCopy, pin, showMappings } from './point-access.js';
import { folderOf, restore, verify } from './restore.js';
import { timeline } from './timeline.js';
import { day } from './times.js';

/** @typedef {import('./destinations.js').Destination} Destination */
/** @typedef {Schema<'BackupFile'>} Copy */

/**
 * @typedef {object} Point
 * @property {Schema<'BackupPoint'>} point
 * @property {Copy[]} copies
 * @property {number} at when it was taken
 * @property {string} series in words
 * @property {string} lane
 * @property {boolean} damaged
 * @property {string} lower what a search looks in
 */

/** movedTo returns the present name of a copy's disk, if that is another one than in its point. */
const movedTo = (/** @type {Copy} */ c) => (c.now && c.now !== c.image ? c.now : '');
const namesOf = (/** @type {Copy} */ c) => `${c.image} ${movedTo(c)}`.toLowerCase();

/**
 * @param {Schema<'BackupPoint'>} point
 * @returns {Point}
 */
function describe(point) {
  const copies = point.images ?? [];
  const byHand = /^(volume|images-[0-9a-f]{8})$/.test(point.series);
  const series = byHand ? 'manual' : point.series.replace(/-[0-9a-f]{8}$/, '');
  const damaged = Boolean(point.setup_damaged) || copies.some((c) => c.damaged);
  const words = [when(point.taken), point.name, series, damaged ? 'damaged' : '', ...copies.map(namesOf)];
  const lower = words.join(' ').toLowerCase();
  return { point, copies, at: Date.parse(point.taken), series, lane: `${point.volume} · ${series}`, damaged, lower };
}

const volumeOf = (/** @type {Point} */ p) => (p.copies.length ? folderOf(p.copies[0]) : p.point.volume);
const storedBy = (/** @type {Point} */ p) => bytes(p.copies.reduce((sum, c) => sum + c.stored, 0));
const damagedPill = () => h('span', { class: 'pill bad' }, 'Damaged');
const copyCell = (/** @type {Copy} */ c) => [
  h('strong', {}, c.image),
  ' ',
  Boolean(movedTo(c)) && h('small', {}, `now ${movedTo(c)} `),
  c.damaged && damagedPill(),
];

/** @type {import('../list.js').Column<Point>[]} */
const pointColumns = [
  {
    name: 'Taken',
    class: 'grow',
    cell: (p) => [
      h('strong', {}, when(p.at)),
      ' ',
      p.damaged && damagedPill(),
      p.point.pinned && h('span', { class: 'pill' }, 'Pinned'),
    ],
  },
  { name: 'Volume and series', class: 'mapped', cell: (p) => p.lane },
  { name: 'Images', class: 'num', cell: (p) => plural(p.copies.length, 'image') },
  { name: 'Stored', class: 'num', cell: storedBy },
];

/**
 * @param {HTMLElement} place
 * @param {AbortSignal} signal
 */
export async function showPoints(place, signal) {
  if (!admin()) return fill(place, h('p', { class: 'empty' }, 'Only administrators can browse destinations.'));
  fill(place, h('p', { class: 'empty' }, 'Reading …'));
  try {
    const { destinations, schedules, root } = await readOffer(signal);
    if (!destinations.length) {
      return fill(place, h('p', { class: 'empty' }, `There is no destination yet. ${howToOffer(root)}`));
    }
    const wanted = destinationKey(schedules.find((s) => s.name === parameter('schedule')) ?? {});
    const first = destinations.find((d) => d.key === wanted) ?? destinations.find(isHere) ?? destinations[0];
    new PointsView(place, destinations, first, signal).load();
  } catch (e) {
    if (!signal.aborted) fill(place, problem(e));
  }
}

// PointsView reads a destination only on request, since that may be slow or cost money.
class PointsView {
  /** @type {Point[] | null} the newest first; null: they are being read */
  points = null;
  /** @type {string[]} */
  words = [];
  /** @type {number[] | null} from and to; null: all points */
  span = null;
  failed = false;
  reading = new AbortController();
  notes = h('div', {});
  mappings = h('div', {});
  chart = h('div', {});
  tally = h('span', { class: 'tally', role: 'status' });

  /**
   * @param {HTMLElement} place
   * @param {Destination[]} destinations
   * @param {Destination} first
   * @param {AbortSignal} signal
   */
  constructor(place, destinations, first, signal) {
    this.destination = first;
    this.signal = signal;
    this.list = new List({
      label: 'restore points',
      columns: pointColumns,
      key: (p) => `${p.lane} ${p.point.name}`,
      open: (p) => this.open(p),
      empty: () => this.whyEmpty(),
    });
    signal.addEventListener('abort', () => this.list.end());
    const days = [
      [1, '24 hours'],
      [7, '7 days'],
      [30, '30 days'],
      [0, 'All'],
    ];
    this.range = tabs('Time span', days, (/** @type {number} */ n) => {
      this.span = n ? [Date.now() - n * day, Date.now()] : null;
      this.draw();
    });
    fill(place, this.tools(destinations), this.notes, this.mappings, this.chart, this.list.el);
  }

  /** @param {Destination[]} destinations */
  tools(destinations) {
    const options = destinations.map((d) => h('option', { selected: d === this.destination }, d.key));
    const pick = h('select', { name: 'destination', 'aria-label': 'Destination' }, options);
    pick.addEventListener('change', () => {
      this.destination = destinations[pick.selectedIndex];
      this.load();
    });
    const filter = (/** @type {string[]} */ words) => {
      this.words = words;
      this.draw();
    };
    return h(
      'div',
      { class: 'tools' },
      pick,
      search('images, days, series', filter, parameter('q')),
      this.range.el,
      this.tally,
      h('span', { class: 'space' }),
      button('Refresh', () => this.load()),
      button('Verify …', () => verify(this.destination, () => this.load())),
    );
  }

  whyEmpty() {
    if (this.failed) return 'The restore points are unavailable.';
    if (!this.points) return 'Reading …';
    return this.points.length ? 'No restore point matches.' : 'This destination has no restore points.';
  }

  async load() {
    if (this.signal.aborted) return;
    this.reading.abort();
    this.reading = new AbortController();
    const signal = AbortSignal.any([this.signal, this.reading.signal]);
    const { to, envFile, node } = this.destination;
    this.points = this.span = null;
    this.failed = false;
    this.range.select(0);
    fill(this.notes);
    showMappings(this.mappings, signal, () => this.load());
    this.draw();
    try {
      if (!isHere(this.destination)) throw new Error(`only node ${node} has this destination: use its console`);
      const query = new URLSearchParams({ from: to, env_file: envFile });
      /** @type {Schema<'BackupListing'>} */
      const listing = await get(`/backup-points/listing?${query}`, { signal, patient: true });
      this.points = (listing.points ?? [])
        .map(describe)
        .reverse()
        .sort((a, b) => b.at - a.at);
      const unread = (listing.unread ?? []).map((u) => `${u.folder} is not listed: ${u.reason}`);
      fill(
        this.notes,
        [...unread, ...(listing.warnings ?? [])].map((t) => h('p', { class: 'notice' }, sentence(t))),
      );
    } catch (e) {
      if (signal.aborted) return;
      this.failed = true;
      fill(this.notes, problem(e));
    }
    this.draw();
  }

  draw() {
    const all = this.points ?? [];
    const [from, to] = this.span ?? [all.at(-1)?.at ?? 0, Math.max(Date.now(), all[0]?.at ?? 0)];
    const seen = all.filter((p) => from <= p.at && p.at <= to && matches(p.lower, this.words));
    this.tally.textContent = this.points ? tallyOf(seen.length, all.length, 'point') : '';
    fill(this.chart, seen.length > 0 && timeline(seen, from, to, (some) => this.zoom(some)));
    this.list.show(seen);
  }

  /** @param {Point[]} points the newest first */
  zoom(points) {
    if (points.length === 1) return this.open(points[0]);
    this.span = [points[points.length - 1].at, points[0].at];
    this.range.select(null);
    this.draw();
  }

  /** @param {Point} p */
  open(p) {
    const sought = this.words.filter((word) => p.copies.some((c) => namesOf(c).includes(word)));
    pointDetails(p, this.destination, sought.join(' '), () => this.load());
  }
}

/**
 * @param {Point} p
 * @param {Destination} d
 * @param {string} sought
 * @param {() => void} changed
 */
function pointDetails(p, d, sought, changed) {
  const open = (/** @type {Copy} */ c) => orToast(restore(d, p.point, c));
  /** @type {List<Copy>} */
  const list = new List({
    label: 'copies',
    key: (c) => c.image,
    open,
    empty: () => 'No image matches.',
    columns: [
      { name: 'Image', class: 'grow', cell: copyCell },
      { name: 'Size', class: 'num', cell: (c) => bytes(c.size) },
      { name: 'Stored', class: 'used', cell: (c) => `${bytes(c.stored)}, ${c.full ? 'full' : 'incremental'}` },
      { name: '', class: 'act', cell: (c) => button('Map …', () => mapCopy(d, p.point, c, changed)) },
      { name: '', class: 'act', cell: (c) => button('Restore …', () => open(c)) },
    ],
  });
  list.el.style.setProperty('--rows', String(Math.min(p.copies.length, 7)));
  const filter = (/** @type {string[]} */ words) => list.show(p.copies.filter((c) => matches(namesOf(c), words)));
  const content = () => [
    p.point.setup_damaged && h('p', { class: 'notice' }, "The point's record of targets and identities is damaged."),
    facts('Point', p.point.name, 'Series', p.series, 'Destination', d.to),
    h(
      'div',
      { class: 'tools' },
      (p.copies.length > 7 || Boolean(sought)) && search('images', filter, sought),
      !p.point.pinned && button('Pin …', () => pin(d, p.point, volumeOf(p), changed)),
    ),
    list.el,
    rootTasks(p, d),
  ];
  filter([]);
  const title = `${p.point.volume} at ${when(p.at)}`;
  dialog(title, content, { wide: true, onclose: () => list.end() });
}

/**
 * @param {Point} p
 * @param {Destination} d
 */
function rootTasks(p, d) {
  const { point } = p;
  const which = [volumeOf(p), ...fromFlags(d), '--point', point.name];
  return h(
    'details',
    { class: 'root-tasks' },
    h('summary', {}, 'Restore the whole volume, or delete this point'),
    rootCommand(
      ['lunarctl', 'backup', 'restore', ...which, '--as', point.volume],
      'To restore onto the empty volume, including its targets, as root on a node:',
    ),
    point.pinned && rootCommand(['lunarctl', 'backup', 'unpin', ...which], 'To unpin the point, as root on a node:'),
    rootCommand(['lunarctl', 'backup', 'delete', ...which], 'To delete the point, as root on a node:'),
  );
}
