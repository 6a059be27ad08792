// The defragmentation of a volume's images in the background.
import { change, volumePath } from '../api.js';
import { ask, bytes } from '../ui.js';
import { bandwidthField } from './quantities.js';

const states = [
  ['on', 'on'],
  ['off', 'off'],
];

/** @param {Schema<'Volume'>} v */
export function defragmentSetting({ autoDefragment: setting }) {
  if (!setting) return null;
  return setting.on ? `on, at most ${bytes(setting.bandwidth ?? 0)}/s` : 'off';
}

/** @param {Schema<'VolumeDetail'>} v */
export function defragmentStatus(v) {
  const status = v.nodes?.find((n) => n.defragment)?.defragment;
  if (!status || !v.autoDefragment?.on) return null;
  if (status.image) return `${status.image}, ${bytes(status.done ?? 0)} of ${bytes(status.total ?? 0)}`;
  return status.waiting ? `waits: ${status.waiting}` : 'no image needs defragmentation';
}

/** @param {Schema<'Volume'>} v */
export const chooseDefragment = (v) =>
  ask({
    title: `Automatic defragmentation of ${v.name}`,
    verb: 'Set',
    about:
      'Fragmented images are rewritten in the background. ' +
      'Turn this off if the array keeps its own snapshots, replicates or deduplicates.',
    fields: [
      { name: 'state', label: 'State', type: 'select', value: v.autoDefragment?.on ? 'on' : 'off', options: states },
      { ...bandwidthField(v.autoDefragment?.bandwidth), hint: 'At least 1 MiB/s. Leave empty for the default' },
    ],
    act: async (/** @type {{state: string, bandwidth: number}} */ values) => {
      const setting = values.state === 'on' ? { on: true, bandwidth: values.bandwidth } : { on: false };
      await change('PUT', `${volumePath(v.name)}/auto-defragment`, setting);
      return `Automatic defragmentation of ${v.name} is ${values.state}`;
    },
  });
