// The overview's tiles for backups and replication. Each function returns a value, a caption and a tone.
import { plural } from '../ui.js';
import { moment } from './times.js';

/**
 * @param {Schema<'Status'>} status
 * @param {string} page
 * @returns {[string, string] | null} the text and the tone for the problems of a page
 */
function trouble(status, page) {
  const all = (status.problems ?? []).filter((p) => p.page === page && p.health !== 'notice');
  return all.length ? [plural(all.length, 'problem'), all[0].health === 'critical' ? 'bad' : 'warn'] : null;
}

/**
 * @param {Schema<'Status'>} status
 * @param {Schema<'Schedule'>[] | null} schedules
 */
export function backupSummary(status, schedules) {
  if (!schedules) return ['–', 'unknown'];
  const backups = schedules.filter((s) => s.task === 'backup');
  if (!backups.length) return ['None', 'no backup is scheduled'];
  const last = backups
    .map((s) => s.lastOk ?? '')
    .sort()
    .at(-1);
  const paused = backups.filter((s) => s.state === 'Paused').length;
  const skipped = backups.filter((s) => s.last?.result === 'skipped').length;
  const idle = skipped ? `${skipped} skipped` : 'Scheduled';
  const calm = !skipped && backups.every((s) => s.lastOk) ? ['OK', 'good'] : [idle, ''];
  const [value, tone] = trouble(status, 'protection') ?? (paused ? [`${paused} paused`, 'warn'] : calm);
  return [
    value,
    [plural(backups.length, 'schedule'), ' · ', last ? ['last success ', moment(last)] : 'no backup yet'],
    tone,
  ];
}

/** @param {Schema<'Status'>} status */
export function replicationSummary(status) {
  const replicas = status.replicas ?? [];
  const current = replicas.filter((r) => r.newest && !r.paused && !r.problem && r.role !== 'stale').length;
  const caption = replicas.length ? `${current} of ${plural(replicas.length, 'replica')} working` : 'no replicas';
  const calm = current === replicas.length ? ['OK', 'good'] : ['Incomplete', 'warn'];
  const [value, tone] = trouble(status, 'replication') ?? (replicas.length ? calm : ['None', '']);
  return [value, caption, tone];
}
