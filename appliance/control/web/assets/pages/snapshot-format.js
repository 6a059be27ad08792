// The format of a volume's snapshots.
import { change, volumePath } from '../api.js';
import { ask, plural } from '../ui.js';

/** @param {Schema<'Volume'>} v */
export const convertSnapshots = (v) =>
  ask({
    title: `Convert the snapshots of ${v.name}`,
    verb: 'Convert',
    about: 'All copy-before-write snapshots become plain files, and new snapshots are reflinks. Images stay in use.',
    act: async () => {
      /** @type {Schema<'ConvertedSnapshots'>} */
      const result = await change('POST', `${volumePath(v.name)}/convert-snapshots`);
      return `${v.name}: ${plural(result.converted, 'snapshot')} converted`;
    },
  });
