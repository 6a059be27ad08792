// The format of a volume's snapshots.
import { change, volumePath } from '../api.js';
import { ask, plural } from '../ui.js';

const formats = [
  ['copy-before-write', 'copy-before-write (default): images do not fragment'],
  ['reflink', 'reflink: each snapshot is a plain file'],
];

/** @param {Schema<'Volume'>} v */
export const chooseFormat = (v) =>
  ask({
    title: `Snapshot format of ${v.name}`,
    verb: 'Set',
    about: 'The format applies to new snapshots. Existing snapshots keep their format.',
    fields: [{ name: 'format', label: 'Format', type: 'select', value: v.snapshotFormat, options: formats }],
    act: async (/** @type {{format: string}} */ { format }) => {
      await change('PUT', `${volumePath(v.name)}/snapshot-format`, { format });
      return `New snapshots of ${v.name} have the format ${format}`;
    },
  });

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
