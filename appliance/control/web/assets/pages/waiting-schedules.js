// The schedules that came with a volume or a failover, and their approval.
import { admin, change, get, volumePath } from '../api.js';
import { ask, button, h, orToast, section, table } from '../ui.js';
import { orRootCommand } from './destinations.js';
import { askBeforeForce } from './force.js';
import { taskNames } from './schedule-form.js';

/** @typedef {Schema<'WaitingSchedule'>} WaitingSchedule */
/** @typedef {(s: Schema<'Schedule'>) => unknown} Describe */

/**
 * @param {WaitingSchedule} s
 * @param {Partial<Schema<'ApproveSetup'>>} options
 */
const send = (s, options) =>
  orRootCommand(change('POST', `${volumePath(s.volume)}/approve`, { schedule: s.name, digest: s.digest, ...options }), [
    'lunarctl',
    'volume',
    'approve',
    s.volume,
  ]);

/**
 * @param {WaitingSchedule} s
 * @param {Describe} describe
 */
async function approve(s, describe) {
  /** @type {Schema<'Node'>[]} */
  const nodes = s.unknownNode ? await get('/nodes') : [];
  const options = nodes.filter((n) => n.role !== 'witness').map((n) => [n.name, n.name]);
  const title = `Approve ${s.name}`;
  const loss = 'If you approve the schedule anyway, its runs may fail, or its copies may be only crash-consistent.';
  ask({
    title,
    verb: 'Approve',
    about: 'Check the sources and the destination. The schedule will not expire the copies that exist already.',
    fields: [
      s.unknownNode && {
        name: 'node',
        label: 'Run on',
        type: 'select',
        options,
        hint: `This cluster has no node ${s.node}`,
      },
    ],
    preview: ({ node }) => describe({ ...s, node: node ?? s.node }),
    act: ({ node }, form) =>
      askBeforeForce({ title, verb: 'Approve anyway', loss, form }, async (force) => {
        await send(s, { node, force });
        return `Schedule ${s.name} is approved`;
      }),
  });
}

/** @param {WaitingSchedule} s */
const discard = (s) =>
  ask({
    title: `Discard ${s.name}`,
    verb: 'Discard',
    danger: true,
    about: 'The schedule never runs in this cluster. Existing backups and snapshots are kept.',
    act: async () => {
      await send(s, { discard: true });
      return `Schedule ${s.name} is discarded`;
    },
  });

/**
 * @param {WaitingSchedule[]} all
 * @param {Describe} describe shows all settings of a schedule
 */
export function waitingSchedules(all, describe) {
  const rows = all.map((s) => [
    h('strong', {}, s.name),
    [taskNames[s.task] ?? s.task, h('small', {}, [s.volume, s.to].filter(Boolean).join(' to '))],
    s.when,
    admin() &&
      h(
        'span',
        { class: 'buttons small' },
        button('Approve …', () => orToast(approve(s, describe)), { key: `approve ${s.volume} ${s.name}` }),
        button('Discard …', () => discard(s), { kind: 'danger', key: `discard ${s.volume} ${s.name}` }),
      ),
  ]);
  const title = 'Awaiting approval';
  return section(title, null, table(title, ['Schedule', 'Task', 'When', ''], rows, ''));
}
