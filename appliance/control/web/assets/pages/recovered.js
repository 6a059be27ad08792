// The images that a repair has moved to lost+found.
import { admin, change, get, imagePath, poll, volumePath } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, h, plural, refill, section, table } from '../ui.js';
import { maxRows } from './moves.js';
import { download } from './transfer.js';

/** @typedef {Schema<'RecoveredImage'>} Recovered */

const nameOf = (/** @type {Recovered} */ r) => `${r.volume}/${r.path}`;

/**
 * @param {Recovered} r
 * @param {() => void} done
 */
const putBack = (r, done) =>
  ask({
    title: `Put back ${nameOf(r)}`,
    verb: 'Put back',
    about: 'The image keeps its snapshots and its identity. No file is replaced.',
    fields: [
      { name: 'path', label: 'Path', value: r.obstacle ? '' : r.origin, required: true, hint: `in ${r.volume}` },
    ],
    act: async ({ path }) => {
      await change('PATCH', imagePath(nameOf(r)), { name: `${r.volume}/${path}` });
      done();
      return `${nameOf(r)} is now ${r.volume}/${path}`;
    },
  });

/**
 * @param {Recovered[]} ready
 * @param {() => void} done
 */
const putAllBack = (ready, done) =>
  ask({
    title: `Put back ${plural(ready.length, 'image')}`,
    verb: 'Put back',
    about: 'Each image whose former path is known and free returns there, and its LUNs work again.',
    act: async () => {
      let [back, left] = [0, 0];
      for (const volume of new Set(ready.map((r) => r.volume))) {
        /** @type {Schema<'Recovery'>} */
        const result = await change('POST', `${volumePath(volume)}/recover`, {});
        back += result.putBack?.length ?? 0;
        left += result.left?.length ?? 0;
      }
      done();
      return `${plural(back, 'image')} put back${left ? `, ${left} left in lost+found` : ''}`;
    },
  });

/**
 * @param {Recovered} r
 * @param {() => void} done
 */
const remove = (r, done) =>
  ask({
    title: `Delete ${nameOf(r)}`,
    verb: 'Delete',
    danger: true,
    about: `Its ${bytes(r.allocated)} of data will be permanently lost. Its snapshots are kept.`,
    act: async () => {
      await change('DELETE', `${imagePath(nameOf(r))}?force=true`);
      done();
      return `${nameOf(r)} is deleted`;
    },
  });

/**
 * @param {Recovered[]} all
 * @param {() => void} done
 */
function recoveredTable(all, done) {
  const buttons = (/** @type {Recovered} */ r) => [
    button('Put back …', () => putBack(r, done), { key: `put back ${nameOf(r)}` }),
    button('Download …', () => download(nameOf(r)), { key: `download ${nameOf(r)}` }),
    button('Delete …', () => remove(r, done), { kind: 'danger', key: `delete ${nameOf(r)}` }),
  ];
  const rows = all
    .slice(0, maxRows)
    .map((r) => [
      nameOf(r),
      [r.origin, r.obstacle && h('small', {}, ' ', sentence(r.obstacle))],
      bytes(r.size),
      admin() && h('span', { class: 'buttons small' }, buttons(r)),
    ]);
  const ready = all.filter((r) => !r.obstacle);
  const panel = section(
    'Recovered images',
    admin() && ready.length > 0 && button('Put all back …', () => putAllBack(ready, done), { key: 'put all back' }),
    table('Recovered images', ['Image', 'Former path', 'Size', ''], rows, ''),
  );
  return [h('p', { class: 'notice' }, `A repair has moved ${plural(all.length, 'image')} to lost+found.`), panel];
}

/**
 * recoveredPanel is empty unless a volume has recovered images.
 * @param {AbortSignal} signal
 * @param {() => unknown} changed
 */
export function recoveredPanel(signal, changed) {
  const el = h('div', {});
  const done = () => {
    changed();
    load().catch(() => {}); // the next poll repeats it
  };
  const load = async () => {
    /** @type {Recovered[]} */
    const all = await get('/recovered-images', { signal });
    refill(el, all.length ? recoveredTable(all, done) : null);
  };
  poll(5000, signal, load, () => {}); // the list of images reports the same failures
  return el;
}
