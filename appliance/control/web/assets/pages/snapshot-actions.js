// What a snapshot is for, and what can be done with it.
import { admin, change, seg, snapshotPath, volumePath } from '../api.js';
import { clone, map } from '../images.js';
import { ask, button, bytes, h, when } from '../ui.js';
import { askBeforeForce } from './force.js';
import { download } from './transfer.js';

/** @typedef {Schema<'Snapshot'>} Snapshot */

export const imageOf = (/** @type {Snapshot} */ s) => `${s.volume}/${s.path}`;
export const fullNameOf = (/** @type {Snapshot} */ s) => `${imageOf(s)}@${s.name}`;

/**
 * originOf says who has taken a snapshot, in a word and in a sentence. Until the owner is known, the name tells.
 * @param {Snapshot} s
 * @param {Schema<'SnapshotOwner'>} [owner]
 */
export function originOf({ name, image_now: now }, owner) {
  if (now) {
    const why = `The image is now ${now}. A backup has left this snapshot under the old name.`;
    return { word: 'left by a backup', why };
  }
  if (/^backup-to-[0-9a-f]{8}-[0-9a-f]{8}$/.test(name)) {
    const to = owner?.destination ? `to ${owner.destination}` : 'to its destination';
    const why = `The next backup ${to} compares the image with this snapshot, copies only the changes, and replaces it.`;
    return { word: 'base of the next backup', why: `${why} Without the snapshot, the next backup is a full backup.` };
  }
  if (/^backup-[0-9a-f]{8}$/.test(name)) {
    return {
      word: 'in use by a backup',
      why: 'A running backup is reading this snapshot, and deletes it when finished.',
    };
  }
  if (owner?.kind === 'schedule') {
    const schedule = `schedule ${owner.schedules?.[0]}`;
    return { word: schedule, why: `The ${schedule} has taken this snapshot, and deletes it when it expires.` };
  }
  if (name.startsWith('before-restore-')) {
    return {
      word: 'before a restore',
      why: 'This snapshot holds the data that a restore replaced. Revert to it to undo the restore.',
    };
  }
  return { word: '', why: '' };
}

/**
 * occupiedBy says what a snapshot alone occupies, which is not known while it is unfinished or not measured.
 * @param {Snapshot} s
 */
export function occupiedBy(s) {
  if (s.unverified) return `unverified: ${s.damaged}`;
  if (s.damaged) return `damaged: ${s.damaged}`;
  if (s.unreadable) return 'unreadable';
  if (s.stalled) return `cannot be finished: ${s.stalled}`;
  if (s.unfinished) return 'unfinished';
  if (s.last_measured) return `${bytes(s.last_exclusive ?? 0)} at ${when(s.last_measured)}`;
  return s.unmeasured ? 'not measured' : bytes(s.exclusive);
}

/**
 * @param {Snapshot} s
 * @param {() => void} done
 */
export const bringBack = (s, done) =>
  ask({
    title: `Recover ${imageOf(s)}`,
    verb: 'Recover',
    about: `The image is recovered as of ${when(s.taken)}. Map it again to present it to a host.`,
    act: async () => {
      await change('POST', '/images', { image: imageOf(s), from: fullNameOf(s) });
      done();
      return `${imageOf(s)} was recovered`;
    },
  });

/**
 * @param {Snapshot} s
 * @param {() => void} done
 */
function revert(s, done) {
  const title = `Revert ${imageOf(s)}`;
  const attempt = async (/** @type {boolean} */ force) => {
    await change('POST', `${snapshotPath(s.volume, s.name)}/revert`, { path: s.path, force });
    done();
    return `${imageOf(s)} was reverted to ${s.name}`;
  };
  ask({
    title,
    verb: 'Revert',
    danger: true,
    about: `The image is reverted to its state at ${when(s.taken)}.`,
    act: (_, form) => askBeforeForce({ title, verb: 'Revert anyway', form }, attempt),
  });
}

/**
 * @param {Snapshot} s
 * @param {() => void} done
 */
function remove(s, done) {
  const title = `Delete snapshot ${s.name}`;
  const attempt = async (/** @type {boolean} */ force) => {
    await change('DELETE', `${snapshotPath(s.volume, s.name)}?path=${seg(s.path)}&force=${force}`);
    done();
    return `${fullNameOf(s)} is deleted`;
  };
  ask({
    title,
    verb: 'Delete',
    danger: true,
    about: `${fullNameOf(s)} will be permanently deleted. ${originOf(s).why}`,
    act: (_, form) => askBeforeForce({ title, verb: 'Delete anyway', form }, attempt),
  });
}

/**
 * @param {Snapshot} s
 * @param {() => void} done
 */
const measure = (s, done) =>
  ask({
    title: `Measure the snapshots of ${s.volume}`,
    verb: 'Measure',
    about: 'This reads the extents of all images and snapshots of the volume, and may take minutes for each TiB.',
    act: async () => {
      await change('POST', `${volumePath(s.volume)}/snapshot-space`);
      done();
      return `The snapshots of ${s.volume} are measured`;
    },
  });

/**
 * snapshotButtons returns the actions on a snapshot, whose image may be deleted.
 * @param {Snapshot} s
 * @param {boolean} deleted
 * @param {() => void} done
 * @param {boolean} [away] the image is at the other site of its replica
 */
export function snapshotButtons(s, deleted, done, away = false) {
  if (!admin()) return [];
  /** @type {(verb: string, open: () => unknown, kind?: string) => HTMLElement} */
  const action = (verb, open, kind) => button(`${verb} …`, open, { kind, key: `${verb} ${s.name}` });
  const deletion = action('Delete', () => remove(s, done), 'danger');
  if (s.unverified) {
    const copy = action('Clone', () => clone(fullNameOf(s), done, true));
    return [copy, action('Download', () => download(fullNameOf(s), true)), deletion];
  }
  if (s.damaged) return [deletion];
  return [
    deleted && action('Recover', () => bringBack(s, done), 'primary'),
    action('Clone', () => clone(fullNameOf(s), done)),
    action('Download', () => download(fullNameOf(s))),
    action('Map', () => map(fullNameOf(s), done)),
    !deleted && !away && !s.image_now && action('Revert', () => revert(s, done)),
    Boolean(s.unmeasured) && action('Measure', () => measure(s, done)),
    deletion,
  ];
}

/**
 * snapshotRow returns the cells of a snapshot in the dialog of its image.
 * @param {Snapshot} s
 * @param {() => void} done
 */
export function snapshotRow(s, done) {
  const { word, why } = originOf(s);
  return [
    [h('strong', {}, s.name), word && h('small', { class: 'origin', title: why }, word)],
    when(s.taken),
    occupiedBy(s),
    h('span', { class: 'buttons small' }, snapshotButtons(s, false, done)),
  ];
}
