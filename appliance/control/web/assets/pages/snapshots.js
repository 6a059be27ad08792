// The snapshots of all volumes, also those of deleted images.
import { admin, get, poll, seg, volumePath } from '../api.js';
import { List, matches, search } from '../list.js';
import { button, bytes, dialog, facts, fill, h, parameter, problem, tabs, tallyOf, when } from '../ui.js';
import { snapshotActions } from './bulk.js';
import { gapsOfList } from './partial.js';
import { siteOf } from './replica-words.js';
import { bringBack, fullNameOf, imageOf, occupiedBy, originOf, snapshotButtons } from './snapshot-actions.js';

/**
 * @typedef {object} Row
 * @property {Schema<'Snapshot'>} s
 * @property {boolean} deleted
 * @property {string} site the other site, if a replica has the image there instead of here
 * @property {{word: string, why: string}} origin
 * @property {string} lower
 */

const deletedPill = () => h('span', { class: 'pill warn' }, 'Deleted');
const sitePill = (/** @type {string} */ site) => h('span', { class: 'pill' }, `At site ${site}`);
const imageCell = (/** @type {Row} */ { s, deleted, site }) => [
  h('strong', {}, imageOf(s)),
  ' ',
  s.image_now ? h('small', {}, `now ${s.image_now}`) : deleted && deletedPill(),
  Boolean(site) && sitePill(site),
];

/** @param {Schema<'Snapshot'>} s */
function ownDataCell(s) {
  if (s.unverified) return h('span', { class: 'pill warn' }, 'Unverified');
  if (s.damaged) return h('span', { class: 'pill bad' }, 'Damaged');
  if (s.unreadable) return h('span', { class: 'pill bad' }, 'Unreadable');
  return s.stalled ? 'stalled' : occupiedBy(s);
}

/** @type {import('../list.js').Column<Row>[]} */
const columns = [
  { name: 'Image', class: 'grow', cell: imageCell },
  { name: 'Snapshot', class: 'mapped', cell: (r) => [r.s.name, ' ', h('small', {}, r.origin.word)] },
  { name: 'Taken', class: 'time', cell: (r) => when(r.s.taken) },
  { name: 'Exclusive data', class: 'num', cell: (r) => ownDataCell(r.s) },
  {
    name: '',
    class: 'act',
    cell: (r) => admin() && r.deleted && !r.s.damaged && button('Recover …', () => bringBack(r.s, () => {})),
  },
];

class SnapshotsView {
  /** @type {Schema<'Snapshot'>[] | null} the newest first */
  snapshots = null;
  /** @type {Set<string>} */
  images = new Set();
  /** @type {Schema<'Replica'>[]} */
  replicas = [];
  /** @type {Map<string, Schema<'SnapshotOwner'>>} by VOLUME@NAME */
  owners = new Map();
  /** @type {Set<string>} the VOLUME@NAME whose owners were asked for */
  asked = new Set();
  /** @type {Row[]} */
  rows = [];
  /** @type {string[]} */
  words = [];
  onlyDeleted = parameter('view') === 'deleted';
  wanted = parameter('open');
  opened = { name: '', about: h('p', {}) }; // the last dialog, whose snapshot's owner may become known later
  gaps = h('div', {});
  tally = h('span', { class: 'tally', role: 'status' });

  /** @param {AbortSignal} signal */
  constructor(signal) {
    this.signal = signal;
    const key = (/** @type {Row} */ r) => fullNameOf(r.s);
    const actions = admin() && ((/** @type {Row[]} */ rows) => snapshotActions(rows.map((r) => r.s)));
    this.list = new List({
      label: 'snapshots',
      columns,
      key,
      actions,
      open: (r) => this.open(r),
      empty: () => this.whyEmpty(),
    });
    signal.addEventListener('abort', () => this.list.end());
  }

  tools() {
    const choices = [
      [false, 'All'],
      [true, 'From deleted images'],
    ];
    const choice = tabs('What to list', choices, (/** @type {boolean} */ only) => {
      this.onlyDeleted = only;
      this.draw();
    });
    choice.select(this.onlyDeleted);
    const filter = (/** @type {string[]} */ words) => {
      this.words = words;
      this.draw();
    };
    return h('div', { class: 'tools' }, choice.el, search('snapshots', filter, parameter('q')), this.tally);
  }

  whyEmpty() {
    if (!this.snapshots) return 'Reading …';
    if (this.words.length) return 'No snapshot matches.';
    if (!this.onlyDeleted) return 'There are no snapshots. Open an image to take a snapshot, or create a schedule.';
    const points = h('a', { href: '#/protection?view=points' }, 'restore point');
    return ['No deleted image has a snapshot. A ', points, ' may contain the image.'];
  }

  async load() {
    const { signal } = this;
    /** @type {[Schema<'Snapshot'>[], Schema<'Image'>[], Schema<'Volume'>[], Schema<'Replica'>[]]} */
    const [snapshots, images, volumes, replicas] = await Promise.all([
      get('/snapshots', { signal, patient: true }),
      get('/images', { signal }),
      get('/volumes', { signal }),
      get('/replicas', { signal }).catch(() => this.replicas),
    ]);
    this.replicas = replicas;
    fill(this.gaps, gapsOfList(volumes));
    this.snapshots = snapshots.sort((a, b) => Date.parse(b.taken) - Date.parse(a.taken));
    this.images = new Set(images.map((i) => `${i.volume}/${i.path}`));
    this.describe();
    const open = this.wanted && this.rows.find((r) => fullNameOf(r.s) === this.wanted);
    if (open) this.open(open);
    this.wanted = '';
    this.askForOwners(snapshots);
  }

  /**
   * Asks only about volumes with new snapshots.
   * @param {Schema<'Snapshot'>[]} snapshots
   */
  async askForOwners(snapshots) {
    const fresh = snapshots.filter((s) => !this.asked.has(`${s.volume}@${s.name}`));
    for (const s of fresh) this.asked.add(`${s.volume}@${s.name}`);
    for (const volume of new Set(fresh.map((s) => s.volume))) {
      const call = get(`${volumePath(volume)}/snapshot-space`, { signal: this.signal, patient: true });
      /** @type {Schema<'SnapshotSpace'> | null} */
      const space = await call.catch(() => null); // then the names tell
      for (const owner of space?.owners ?? []) {
        for (const name of owner.snapshots ?? []) this.owners.set(`${volume}@${name}`, owner);
      }
      this.describe();
    }
  }

  describe() {
    this.rows = (this.snapshots ?? []).map((s) => {
      const origin = originOf(s, this.owners.get(`${s.volume}@${s.name}`));
      if (fullNameOf(s) === this.opened.name) fill(this.opened.about, origin.why);
      const lower = `${fullNameOf(s)} ${s.image_now ?? ''} ${origin.word} ${when(s.taken)}`.toLowerCase();
      const absent = !s.image_now && !this.images.has(imageOf(s));
      const site = absent ? siteOf(this.replicas, imageOf(s)) : '';
      return { s, deleted: absent && !site, site, origin, lower };
    });
    this.draw();
  }

  /** @param {Row} row */
  open(row) {
    this.opened = { name: fullNameOf(row.s), about: h('p', { class: 'about' }, row.origin.why) };
    details(row, this.opened.about);
  }

  draw() {
    const seen = this.rows.filter((r) => (r.deleted || !this.onlyDeleted) && matches(r.lower, this.words));
    this.tally.textContent = this.snapshots ? tallyOf(seen.length, this.rows.length, 'snapshot') : '';
    this.list.show(seen);
  }
}

/**
 * @param {Row} row
 * @param {HTMLElement} about
 */
function details({ s, deleted, site }, about) {
  const image = s.image_now ?? imageOf(s);
  const link = h('a', { href: `#/images?open=${seg(image)}` }, image);
  const pairs = [
    ['Image', deleted || site ? [imageOf(s), ' ', site ? sitePill(site) : deletedPill()] : link],
    ['Taken', when(s.taken)],
    ['Size', bytes(s.size)],
    ['Format', s.copy_before_write ? 'copy-before-write' : 'reflink'],
    ['Exclusive data', occupiedBy(s)],
    ['I/O was held for', `${(s.hold_ns / 1e6).toFixed(1)} ms`],
  ];
  const content = (/** @type {() => void} */ close) => [
    about,
    facts(...pairs.flat()),
    h('div', { class: 'buttons' }, snapshotButtons(s, deleted, close, Boolean(site))),
  ];
  dialog(`Snapshot ${s.name}`, content, { kind: 'columns' });
}

/** @type {import('./index.js').Page} */
export const page = {
  path: 'snapshots',
  name: 'Snapshots',
  key: 'z',
  icon: 'M4 12a8 8 0 1 0 2.5-5.8L4 8.5M4 4v4.5h4.5M12 8v4l3 2',
  after: 'images',
  show(main, signal) {
    const view = new SnapshotsView(signal);
    const notes = h('div', {});
    main.append(view.tools(), notes, view.gaps, view.list.el, view.list.selection?.bar ?? '');
    view.draw();
    poll(
      15000,
      signal,
      () => view.load(),
      (e) => fill(notes, e && problem(e)),
    );
  },
};
