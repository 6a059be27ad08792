// Mapping a disk, with the questions that the node may have.
import { change } from '../api.js';
import { askBeforeForce } from './force.js';

/**
 * mapDisk maps an image. It asks before sharing the disk with unrelated hosts, and before reusing a retired number.
 * @param {string} path of the API's route
 * @param {{image: string, lun?: number | null}} order
 * @param {import('./force.js').Form} form
 * @param {(lun: Schema<'LUN'>) => string} done returns the message
 */
export function mapDisk(path, order, form, done) {
  const title = `Map ${order.image}`;
  return askBeforeForce({ title, verb: 'Share the disk', flag: '--share', form }, (share, next) =>
    askBeforeForce({ title, verb: 'Reuse the number', flag: '--reuse', form: next }, async (reuse) =>
      done(await change('POST', path, { ...order, share: share || undefined, reuse: reuse || undefined })),
    ),
  );
}
