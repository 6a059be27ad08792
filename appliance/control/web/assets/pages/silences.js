// Acknowledging and muting problems.
import { admin, change, get, poll, seg } from '../api.js';
import { ask, button, fill, h, orToast, problem, refill, section, table } from '../ui.js';
import { minute } from './times.js';

/** @typedef {Schema<'Silence'>} Silence */

const path = '/alerts/silences';
const commentField = { name: 'comment', label: 'Comment' };
const durations = [
  ['1', '1 hour'],
  ['4', '4 hours'],
  ['24', '1 day'],
  ['168', '7 days'],
  ['720', '30 days'],
];

const stateOf = (/** @type {Silence} */ s) => (s.until ? `Muted until ${minute(s.until)}` : 'Acknowledged');
const authorOf = (/** @type {Silence} */ s) => s.by?.replace(' in the web console', '') || 'unknown';

/** @param {Silence} s */
const endButton = (s) =>
  button(s.until ? 'Unmute' : 'Withdraw', () => orToast(change('DELETE', `${path}?problem=${seg(s.problem)}`)), {
    key: `end ${s.problem}`,
  });

/** @param {Schema<'Problem'>} p */
const acknowledge = (p) =>
  ask({
    title: 'Acknowledge the problem',
    verb: 'Acknowledge',
    about: 'Other administrators see that it is being handled, until it ends or changes severity.',
    fields: [commentField],
    act: async ({ comment }) => {
      await change('PUT', path, { problem: p.key, comment });
    },
  });

/** @param {Schema<'Problem'>} p */
const mute = (p) =>
  ask({
    title: 'Mute alerts',
    verb: 'Mute',
    about: 'No new alert is sent, even if the problem recurs or becomes critical. The overview still shows it.',
    fields: [
      { name: 'hours', label: 'Duration', type: 'select', options: durations },
      p.kind ? { name: 'all', label: `Mute all problems of the kind ${p.kind}`, type: 'check' } : null,
      commentField,
    ],
    act: async ({ hours, all, comment }) => {
      await change('PUT', path, { problem: all ? p.kind : p.key, durationNs: hours * 3600e9, comment });
    },
  });

/**
 * silenceControls shows who has silenced a problem, or offers to silence it.
 * @param {Schema<'Problem'>} p
 * @param {Silence} [s]
 */
export function silenceControls(p, s) {
  if (p.health === 'notice' || !p.key || !(s || admin())) return null;
  return h(
    'div',
    { class: 'buttons small silence' },
    s && h('span', { class: 'dim' }, `${stateOf(s)} by ${authorOf(s)}`, s.comment && `: ${s.comment}`),
    admin() && (s ? endButton(s) : button('Acknowledge …', () => acknowledge(p), { key: `acknowledge ${p.key}` })),
    admin() && !s?.until && button('Mute …', () => mute(p), { key: `mute ${p.key}` }),
  );
}

/** @param {AbortSignal} signal */
export function silencesPanel(signal) {
  const body = h('div', {});
  const load = async () => {
    /** @type {Silence[]} */
    const all = await get(path, { signal });
    const rows = all.map((s) => [h('strong', {}, s.problem), stateOf(s), authorOf(s), s.comment, endButton(s)]);
    refill(
      body,
      table(
        'Silences',
        ['Problem', 'State', 'By', 'Comment', ''],
        rows,
        'None. Acknowledge or mute a problem on the overview.',
      ),
    );
  };
  poll(5000, signal, load, (e) => e && fill(body, problem(e)));
  return section('Acknowledged and muted problems', null, body);
}
