// The read cache in a volume's details.
import { bytes, count, table } from '../ui.js';

/** @param {Schema<'ReadCacheStatus'>} cache */
const blocksOf = ({ blocks, reason }) =>
  reason ? `none: ${reason}` : blocks === 'shared' ? 'those that clones share' : blocks;

/** @param {Schema<'VolumeDetail'>} volume */
export function readCacheTable(volume) {
  const rows = (volume.nodes ?? []).flatMap(({ node, readCache, cachedRead }) => {
    if (!readCache) return [];
    const memory = readCache.limit ? `${bytes(readCache.memory)} of ${bytes(readCache.limit)}` : '–';
    return [[node, blocksOf(readCache), count(cachedRead?.ios ?? 0), memory]];
  });
  const heads = ['Node', 'Cached blocks', 'Reads from the cache', 'Cache memory, all volumes'];
  return rows.length > 0 && table('Read cache', heads, rows, '');
}
