// Growing a volume, and how much of it is promised to images.
import { get, change, volumePath } from './api.js';
import { ask, bytes } from './ui.js';

export const grow = (v) => ask({
  title: `Grow ${v.name}`, verb: 'Apply',
  about: `${v.growable ? `Its disk has ${bytes(v.growable)} more.` : 'Enlarge its disk on the SAN first.'} `
    + 'Hosts keep working while the volume grows. It cannot shrink again.',
  fields: [{ name: 'now', type: 'check', value: true, label: 'Grow to the size of the disk now' },
    { name: 'auto', type: 'check', value: v.autoGrow, label: 'Grow automatically when the disk is enlarged' }],
  act: async ({ now, auto }) => {
    const grown = now && await change('POST', `${volumePath(v.name)}/grow`);
    if (auto !== Boolean(v.autoGrow)) await change('PUT', `${volumePath(v.name)}/auto-grow`, { on: auto });
    if (!grown) return `${v.name} grows ${auto ? 'automatically' : 'only on request'}`;
    if (grown.after === grown.before) return `${v.name} already fills its disk`;
    return `${v.name} grew from ${bytes(grown.before)} to ${bytes(grown.after)}`;
  },
});

// spaceOf returns null if the node cannot tell.
const spaceOf = (volume) => get(`${volumePath(volume)}/space`).catch(() => null);

export async function promised(volume) {
  const s = await spaceOf(volume);
  if (!s?.size) return null;
  const over = s.promised > s.size ? `: overcommitted by ${bytes(s.promised - s.size)}` : '';
  return `${bytes(s.promised)} to images, ${Math.round((100 * s.promised) / s.size)} % of the size${over}`;
}

// withOvercommit adds a warning to the message about a new or resized image, if one is due.
export async function withOvercommit(volume, message) {
  const s = await spaceOf(volume);
  if (!s?.size || s.promised <= s.size) return message;
  return `${message}. ${volume} is overcommitted: ${bytes(s.promised)} provisioned, with a capacity of ` +
    `${bytes(s.size)}.`;
}
