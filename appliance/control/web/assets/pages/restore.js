// The dialogs that write a backup, verify it and restore from it.
import { change, get, imagePath, Refusal } from '../api.js';
import { sentence } from '../prose.js';
import { ask, bytes, dialog, h, plural, table, when } from '../ui.js';
import { howToOffer, isHere, mountNotice, readOffer } from './destinations.js';
import { askBeforeForce } from './force.js';
import { siteOf } from './replica-words.js';
import { runSchedule } from './schedules.js';
import { minute } from './times.js';

/** @typedef {import('./destinations.js').Destination} Destination */

const goesOn = 'The task continues if you close this dialog.';

/** folderOf tells apart two volumes of one name at a destination. */
export const folderOf = (/** @type {Schema<'BackupFile'>} */ copy) => copy.file.split('/')[0];

/**
 * report returns the message of a success. With warnings it opens a dialog instead, which stays until it is read.
 * @param {string} message
 * @param {string[] | null | undefined} warnings
 */
export function report(message, warnings) {
  if (!warnings?.length) return message;
  const notices = warnings.map((text) => h('p', { class: 'notice' }, sentence(text)));
  dialog('Done, with warnings', () => [h('p', { class: 'about' }, `${message}.`), notices]);
  return undefined;
}

/** @param {string} image */
async function exists(image) {
  try {
    return Boolean(await get(imagePath(image)));
  } catch (e) {
    if (e instanceof Refusal && e.code === 'not-found') return false;
    throw e;
  }
}

/**
 * @param {Destination} d
 * @param {Schema<'BackupPoint'>} point
 * @param {Schema<'BackupFile'>} copy
 */
export async function restore(d, point, copy) {
  const title = `Restore ${copy.image}`;
  const present = Boolean(copy.now) || (await exists(copy.image).catch(() => true));
  const site = present ? '' : siteOf(await get('/replicas').catch(() => []), copy.image);
  const moved = copy.now && copy.now !== copy.image ? copy.now : '';
  const image = folderOf(copy) + copy.image.slice(copy.image.indexOf('/'));
  const request = { image, from: d.to, env_file: d.envFile, point: point.name };
  const inPlace = present
    ? 'Hosts keep the same disk, but data written since the backup is replaced. A snapshot preserves that data, ' +
      'so you can undo the restore.'
    : 'The image is recreated with the same disk identity. Map it again if it was unmapped.';
  const nameTaken = Boolean(copy.naa) && !copy.now && present;
  const target = moved || (nameTaken ? copy.image : 'the image');
  const options = [
    ['new', 'As a new image'],
    ['in-place', present ? `In place of ${target}` : 'As the deleted image'],
  ].filter(([how]) => how === 'new' || !site);
  const away = site && `This site is the standby for this disk. To restore it in place, do so at site ${site}. `;
  const fate = nameTaken ? `This disk was not found in the cluster, so ${copy.image} may be another disk. ` : '';
  const whereabouts = moved ? `This disk is now ${moved}. ` : away || fate;
  const asNew = async (/** @type {string} */ as) => {
    /** @type {Schema<'Image'>} */
    const made = await change('POST', '/backup-points/restore', { ...request, as });
    return report(`${made.volume}/${made.path} is restored`, made.warnings);
  };
  const replace = async (/** @type {boolean} */ force) => {
    /** @type {Schema<'ReplacedImage'>} */
    const done = await change('POST', '/backup-points/restore-in-place', { ...request, as: moved, force });
    const undo = done.snapshot ? `; snapshot ${done.snapshot} holds the previous data` : '';
    return report(`${done.image.volume}/${done.image.path} is restored${undo}`, done.warnings);
  };
  const suggested = (moved || copy.image).replace(/(\.[^./]*)?$/, '-restored$1');
  ask({
    title,
    verb: 'Restore',
    about: `${whereabouts}Restores the data as of ${when(point.taken)}. ${goesOn}`,
    fields: [
      { name: 'how', label: 'Method', type: 'select', options, value: present || site ? 'new' : 'in-place' },
      { name: 'as', label: 'New image', value: suggested, required: true, shown: (v) => v.how === 'new' },
    ],
    preview: (v) => v.how !== 'new' && h('p', { class: present ? 'notice' : 'about' }, inPlace),
    act: (v, form) =>
      v.how === 'new' ? asNew(v.as) : askBeforeForce({ title, verb: 'Restore anyway', form }, replace),
  });
}

/**
 * @param {Destination} d
 * @param {() => void} done
 */
export function verify(d, done) {
  const options = [
    ['100', 'Read all files, and compare their checksums'],
    ['10', 'Read 10 % of the files, in rotation'],
    ['0', 'Only check that all files exist'],
  ];
  ask({
    title: `Verify ${d.to}`,
    verb: 'Verify',
    about: `Backups continue during verification. ${goesOn}`,
    fields: [{ name: 'read', label: 'Method', type: 'select', options }],
    act: async ({ read }) => {
      const request = { from: d.to, env_file: d.envFile, read_percent: Number(read), report: true };
      /** @type {Schema<'BackupVerification'>} */
      const result = await change('POST', '/backup-points/verify', request);
      dialog(`Verification of ${d.to}`, () => verification(result), { wide: true });
      done();
    },
  });
}

/** @param {Schema<'BackupFault'>} fault */
function faultRow({ damaged, image, file, points, reason }) {
  const where = points?.length ? ` in ${plural(points.length, 'point')}, from ${points[0]} on` : '';
  return h(
    'div',
    { class: 'finding' },
    h('span', { class: `pill ${damaged ? 'bad' : 'warn'}` }, damaged ? 'Damaged' : 'Unchecked'),
    h('div', {}, h('p', {}, h('strong', {}, image || file), where), h('p', { class: 'dim' }, sentence(reason))),
  );
}

/** @param {Schema<'BackupVerification'>} result */
function verification({ ok, volumes, faults, warnings }) {
  const rows = (volumes ?? []).map((v) => [
    v.folder,
    String(v.points),
    minute(v.newest),
    bytes(v.stored),
    `${v.files_read} of ${plural(v.files, 'file')}`,
  ]);
  return [
    h('p', { class: 'lead' }, h('span', { class: `pill ${ok ? 'good' : 'bad'}` }, ok ? 'No errors found' : 'Failed')),
    warnings?.map((text) => h('p', { class: 'notice' }, sentence(text))),
    faults?.map(faultRow),
    table('Folders', ['Folder', 'Points', 'Newest', 'Stored', 'Read'], rows, 'No restore point was found.'),
  ];
}

/**
 * covers reports whether a schedule saves an image, or all of a volume.
 * @param {Schema<'Schedule'>} s
 * @param {string} source
 */
const covers = (s, source) => s.task === 'backup' && s.sources?.some((own) => `${source}/`.startsWith(`${own}/`));

/**
 * backUpNow saves a volume, or one image, by a schedule that covers it or to a destination.
 * @param {string} source VOLUME or VOLUME/PATH
 */
export async function backUpNow(source) {
  const offer = await readOffer();
  const schedules = offer.schedules.filter((s) => covers(s, source) && s.state !== 'Paused');
  const destinations = offer.destinations.filter((d) => d.writable && isHere(d));
  const title = `Back up ${source}`;
  if (!schedules.length && !destinations.length) {
    const link = h('a', { href: '#/protection?new=1' }, 'A schedule');
    const text = `There is no destination yet. ${howToOffer(offer.root)} `;
    dialog(title, () => h('p', {}, text, link, ' can also use restic or rclone.'));
    return;
  }
  const texts = [
    ...schedules.map((s) => `Run schedule ${s.name}, to ${s.to}`),
    ...destinations.map((d) => `One-time backup to ${d.key}`),
  ];
  const destinationOf = (/** @type {string} */ how) => destinations[Number(how) - schedules.length];
  ask({
    title,
    verb: 'Back up',
    about: `Hosts keep working. ${goesOn}`,
    fields: [{ name: 'how', label: 'Method', type: 'select', options: texts.map((text, i) => [String(i), text]) }],
    preview: ({ how }) => [
      h(
        'p',
        { class: 'about' },
        destinationOf(how)
          ? 'This backup is kept until root deletes it.'
          : 'The run backs up all images of the schedule, and the schedule’s retention applies.',
      ),
      mountNotice(destinationOf(how)),
    ],
    act: ({ how }) => (destinationOf(how) ? copyOnce(source, destinationOf(how)) : runSchedule(schedules[how])),
  });
}

/**
 * @param {string} source
 * @param {Destination} d
 */
async function copyOnce(source, { to, envFile, encrypt, compress }) {
  const volume = source.split('/')[0];
  const images = source === volume ? [] : [source];
  /** @type {Schema<'BackupRun'>} */
  const run = await change('POST', '/backup-points', { volume, images, to, env_file: envFile, encrypt, compress });
  if (run.left_out?.length) {
    throw new Error(`point ${run.point.name} lacks ${run.left_out.join(', ')}: ${run.warnings?.join('; ')}`);
  }
  return report(`${source} was backed up as point ${run.point.name}`, run.warnings);
}
