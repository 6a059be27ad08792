// Pins of restore points, and restore points as temporary LUNs.
import { change, get } from '../api.js';
import { ask, button, bytes, fill, h, problem, table, when } from '../ui.js';
import { askBeforeForce } from './force.js';
import { generateCHAP, showLogin } from './generated-chap.js';
import { listOf } from './replica-words.js';
import { folderOf, report } from './restore.js';

/** @typedef {import('./destinations.js').Destination} Destination */

/**
 * @param {Destination} d
 * @param {Schema<'BackupPoint'>} point
 * @param {string} volume or its folder
 * @param {() => void} done
 */
export const pin = (d, point, volume, done) =>
  ask({
    title: `Pin point ${point.name}`,
    verb: 'Pin',
    about: 'The point neither expires nor can be deleted until root unpins it on a node.',
    act: async () => {
      const request = { volume, from: d.to, env_file: d.envFile, point: point.name };
      /** @type {Schema<'PinnedBackup'>} */
      const pinned = await change('POST', '/backup-points/pin', request);
      done();
      return report(`Point ${pinned.point} is pinned`, pinned.warnings);
    },
  });

/**
 * @param {Destination} d
 * @param {Schema<'BackupPoint'>} point
 * @param {Schema<'BackupFile'>} copy
 * @param {() => void} done
 */
export const mapCopy = (d, point, copy, done) =>
  ask({
    title: `Map ${copy.image}`,
    verb: 'Map',
    about:
      'This node serves the backup as a LUN for 24 hours, so that you can copy single files. ' +
      'Writes never reach the backup, and are discarded when the mapping ends.',
    fields: [
      { name: 'allow', label: 'Hosts or initiators', type: 'textarea', required: true, hint: 'one per line' },
      { name: 'overlay', label: 'Space for writes', type: 'size', required: true, value: 2 ** 31 },
      { name: 'readOnly', label: 'Read-only', type: 'check', hint: 'no journal can replay, so files may be outdated' },
    ],
    act: async ({ allow, overlay, readOnly }) => {
      const image = folderOf(copy) + copy.image.slice(copy.image.indexOf('/'));
      const writes = readOnly ? { read_only: true } : { overlay_size: overlay };
      const request = { image, from: d.to, env_file: d.envFile, point: point.name, allow: listOf(allow), ...writes };
      const chap = generateCHAP();
      /** @type {Schema<'BackupMapping'>} */
      const m = await change('POST', '/backup-mappings', { ...request, chap });
      done();
      showLogin(`Log in to ${m.target} on node ${m.node}`, m.target, chap, m.warnings);
    },
  });

/**
 * @param {Schema<'BackupMapping'>} m
 * @param {() => void} done
 */
function unmap(m, done) {
  const title = `Unmap ${m.image}`;
  ask({
    title,
    verb: 'Unmap',
    about: 'The target is removed, its writes are discarded, and the restore point can expire again.',
    act: (_, form) =>
      askBeforeForce({ title, verb: 'Unmap anyway', form }, async (force) => {
        await change('DELETE', `/backup-mappings/${m.id}?force=${force}`);
        done();
        return `${m.image} is unmapped`;
      }),
  });
}

/**
 * @param {HTMLElement} place
 * @param {AbortSignal} signal
 * @param {() => void} changed
 */
export async function showMappings(place, signal, changed) {
  try {
    /** @type {Schema<'BackupMapping'>[]} */
    const all = await get('/backup-mappings', { signal });
    const rows = all.map((m) => [
      m.image,
      m.point,
      m.target,
      m.node,
      when(m.until),
      m.overlay_size ? `${bytes(m.overlay_used)} of ${bytes(m.overlay_size)}` : 'read-only',
      button('Unmap …', () => unmap(m, changed)),
    ]);
    const columns = ['Mapped image', 'Point', 'Target', 'Node', 'Until', 'Temporary writes', ''];
    const notices = all.flatMap((m) =>
      (m.warnings ?? []).map((text) => h('p', { class: 'notice' }, `${m.image}: ${text}`)),
    );
    fill(
      place,
      rows.length > 0 &&
        h('div', { class: 'panel mappings' }, table('Mapped restore points', columns, rows, ''), notices),
    );
  } catch (e) {
    if (!signal.aborted) fill(place, problem(e));
  }
}
