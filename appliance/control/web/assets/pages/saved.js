// When each image was last saved.
import { admin, get, poll, seg } from '../api.js';
import { List, matches, search } from '../list.js';
import { button, fill, h, orToast, problem, tallyOf } from '../ui.js';
import { gapsOfList } from './partial.js';
import { backUpNow } from './restore.js';
import { moment } from './times.js';

/** @typedef {Schema<'Image'>} Image */
/** @typedef {Map<string, Schema<'BackupAge'>[]>} Ages by image */

export const agesEvery = 15000; // ms; the node lists all images for it
const nameOf = (/** @type {Image} */ image) => `${image.volume}/${image.path}`;

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Ages>}
 */
export async function readAges(signal) {
  /** @type {Schema<'BackupAge'>[]} */
  const all = await get('/backup-ages', { signal });
  return Map.groupBy(all, (age) => age.image);
}

/**
 * stateOf sums up an image's schedules. A lower rank needs more attention.
 * @param {Image} image
 * @param {Ages} ages
 */
function stateOf(image, ages) {
  const own = ages.get(nameOf(image)) ?? [];
  const saved = own
    .map((age) => age.saved ?? '')
    .sort()
    .at(-1);
  if (own.some((age) => age.overdue)) return { rank: 0, tone: 'bad', word: 'overdue', saved };
  if (saved) return { rank: 4, tone: '', word: '', saved };
  if (own.length) return { rank: 2, tone: 'dim', word: 'not yet', saved };
  if (image.backupExempt) return { rank: 5, tone: 'dim', word: 'exempt', saved };
  return image.mapped?.length
    ? { rank: 1, tone: 'warn', word: 'no schedule', saved }
    : { rank: 3, tone: 'dim', word: 'no schedule', saved };
}

/**
 * @param {Image} image
 * @param {Ages | null} ages null: they are not known
 */
export function lastSaved(image, ages) {
  if (!ages) return '–';
  const { tone, word, saved } = stateOf(image, ages);
  return h('span', { class: `saved ${tone}` }, saved && moment(saved), saved && word && ', ', word);
}

/**
 * backupButtons returns what an administrator can do about an image's backups.
 * @param {Image} image
 * @param {Ages | null} ages
 */
export function backupButtons(image, ages) {
  const name = nameOf(image);
  const schedule = ages?.get(name)?.[0].schedule ?? '';
  return [
    button('Back up …', () => orToast(backUpNow(name)), { key: 'back up' }),
    h(
      'a',
      { class: 'button', href: `#/protection?view=points&schedule=${seg(schedule)}&q=${seg(name)}` },
      'Restore points',
    ),
  ];
}

/**
 * @param {HTMLElement} place
 * @param {AbortSignal} signal
 */
export function showSaved(place, signal) {
  /** @type {{image: Image, schedules: string, rank: number, lower: string}[] | null} */
  let rows = null;
  /** @type {Ages} */
  let ages = new Map();
  /** @type {string[]} */
  let words = [];
  const gaps = h('div', {});
  const notes = h('div', {});
  const tally = h('span', { class: 'tally', role: 'status' });
  /** @type {List<{image: Image, schedules: string}>} */
  const list = new List({
    label: 'saved images',
    key: (r) => nameOf(r.image),
    open: (r) => location.assign(`#/images?open=${seg(nameOf(r.image))}`),
    empty: () => (rows ? 'No image.' : 'Reading …'),
    columns: [
      { name: 'Image', class: 'grow', cell: (r) => h('strong', {}, nameOf(r.image)) },
      { name: 'Last backup', class: 'used', cell: (r) => lastSaved(r.image, ages) },
      { name: 'Schedules', class: 'used', cell: (r) => r.schedules },
      { name: '', class: 'act', cell: (r) => admin() && backupButtons(r.image, ages)[0] },
    ],
  });
  signal.addEventListener('abort', () => list.end());
  const filter = (/** @type {string[]} */ sought) => {
    words = sought;
    const seen = (rows ?? []).filter((r) => matches(r.lower, words));
    tally.textContent = rows ? tallyOf(seen.length, rows.length, 'image') : '';
    list.show(seen);
  };
  const load = async () => {
    /** @type {[Image[], Ages, Schema<'Volume'>[]]} */
    const [images, read, volumes] = await Promise.all([
      get('/images', { signal }),
      readAges(signal),
      get('/volumes', { signal }),
    ]);
    ages = read;
    fill(gaps, gapsOfList(volumes));
    rows = images.map((image) => {
      const { rank, word } = stateOf(image, ages);
      const schedules = (ages.get(nameOf(image)) ?? []).map((age) => age.schedule).join(', ');
      return { image, schedules, rank, lower: `${nameOf(image)} ${schedules} ${word}`.toLowerCase() };
    });
    rows.sort((a, b) => a.rank - b.rank);
    filter(words);
  };
  place.append(h('div', { class: 'tools' }, search('images, schedules', filter), tally), notes, gaps, list.el);
  filter([]);
  poll(agesEvery, signal, load, (e) => fill(notes, e && problem(e)));
}
