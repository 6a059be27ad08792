// The defragmentation of a volume's images in the background.
import { bytes } from '../ui.js';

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
