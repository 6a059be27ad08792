// How grave an event is. Its kind decides, and the node's words for the outcome where a kind has several. The names
// that users give to images and schedules have no say.
// Stored events use older wording, which must match too.

/** @typedef {'error' | 'warning' | 'info'} Severity */

const errors = new Set([
  'coordinator.failed',
  'coordinator.lost',
  'network.network-down',
  'network.node-lost',
  'node.fenced',
  'replica.failed',
  'schedule.failed',
  'snapshot.discard',
  'volume.damaged',
]);

const warnings = new Set([
  'cluster.shutdown',
  'login.refused',
  'login.twins',
  'network.daemon-stalled',
  'network.path-lost',
  'network.path-suspect',
  'node.awaited',
  'node.evict',
  'node.fence',
  'replica.warning',
  'schedule.clock',
  'schedule.interrupted',
  'schedule.missed',
  'schedule.warning',
  'snapshot.hook',
  'snapshot.unfinished',
  'volume.device',
  'volume.repair',
  'volume.repaired',
  'volume.reserved',
  'volume.setup',
  'volume.waiting',
]);

/** @type {[RegExp, RegExp, Severity][]} kinds, text and severity; the first match counts */
const outcomes = [
  [/^backup\.|^snapshot\.hook$/, /( has|:) failed: | was not taken: /, 'error'],
  [/^backup\.restore$/, /^(?!.* was restored )/s, 'error'],
  [/^backup\./, /; it lacks |; no good copy is left /, 'warning'],
  [/^volume\.maintained$/, / was not (done|completed): |: damage was found(?! and repaired)/, 'error'],
  [/^volume\.maintained$/, /: damage was found/, 'warning'],
  [/^volume\.recall$/, / could not be recalled or granted | are not as they are to be/, 'error'],
  [/^volume\.state$/, / is unavailable on /i, 'error'],
  [/^volume\.state$/, / is (redirected|paused) on /i, 'warning'],
];

/**
 * @param {{kind: string, text: string}} event
 * @returns {Severity}
 */
export function severityOf({ kind, text }) {
  const outcome = outcomes.find(([kinds, words]) => kinds.test(kind) && words.test(text));
  if (outcome) return outcome[2];
  if (errors.has(kind)) return 'error';
  return warnings.has(kind) ? 'warning' : 'info';
}
