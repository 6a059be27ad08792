// The form in which a schedule is made or changed.
import { change, get, seg } from '../api.js';
import { ask, h } from '../ui.js';
import { rootCommand } from './command.js';
import { destinationKey, howToOffer, mountNotice, orRootCommand, readOffer } from './destinations.js';
import { askBeforeForce } from './force.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'ScheduleSpec'>} Spec */
/** @typedef {import('./destinations.js').Offer} Offer */
/** @typedef {import('../ui.js').Field} Field */
/** @typedef {import('../ui.js').Values} Values */

/** @type {Record<string, string>} */
export const taskNames = {
  backup: 'Backup',
  snapshot: 'Snapshot',
  verify: 'Verify backups',
  'verify-mirror': 'Verify a mirror',
  trim: 'Trim',
  check: 'Check the file system',
  repair: 'Repair the file system',
  database: 'Back up the database',
};

const hasBandwidth = (/** @type {Values} */ v) => ['backup', 'verify', 'trim'].includes(v.task);

const other = '*'; // the choice that opens a field for text
const times = [
  ['02:30', 'Every night at 02:30'],
  ['hourly', 'Every hour'],
  ['every 15m', 'Every 15 minutes'],
  ['every 6h', 'Every 6 hours'],
  ['mon-fri 22:00', 'Monday to Friday at 22:00'],
  ['sun 04:00', 'Sundays at 04:00'],
  ['monthly 03:00', 'On the first of the month at 03:00'],
];
const retentions = ['7 daily, 4 weekly', '24 hourly, 7 daily, 4 weekly', '14 daily, 8 weekly, 12 monthly', 'all'];

const makesCopies = (/** @type {Values} */ v) => ['backup', 'snapshot', 'database'].includes(v.task);
const hasImages = (/** @type {Values} */ v) => ['backup', 'snapshot'].includes(v.task);
const hasDestination = (/** @type {Values} */ v) => ['backup', 'verify', 'database'].includes(v.task);
const canEncrypt = (/** @type {Values} */ v) => ['backup', 'database'].includes(v.task);
const isNewDatabaseTask = (/** @type {Values} */ v, /** @type {Partial<Spec>} */ was) =>
  v.task === 'database' && !was.name;

/**
 * choiceOrText returns a list of choices, and the field that takes any other value.
 * @param {Field & {options: string[][]}} list
 * @param {string} label
 * @param {string} hint
 * @returns {Field[]}
 */
function choiceOrText(list, label, hint) {
  const listed = !list.value || list.options.some(([value]) => value === list.value);
  const shown = (/** @type {Values} */ v) => v[list.name] === other && (list.shown?.(v) ?? true);
  return [
    { ...list, type: 'select', options: [...list.options, [other, 'Other …']], value: listed ? list.value : other },
    { name: `${list.name}Text`, label, hint, value: list.value, required: true, shown },
  ];
}

/**
 * @param {Partial<Spec>} s
 * @param {Schema<'Volume'>[]} volumes
 * @returns {Field[]}
 */
function sourceFields({ sources }, volumes) {
  const volume = sources?.[0]?.split('/')[0];
  const names = new Set([...volumes.map((v) => v.name), ...(volume ? [volume] : [])]);
  const paths = (sources ?? []).map((source) => source.split('/').slice(1).join('/')).join('\n');
  const options = [...names].map((name) => [name, name]);
  const shown = (/** @type {Values} */ v) => v.task !== 'database';
  const hint = 'One per line, without the volume name. Leave empty for all images, including future images';
  return [
    { name: 'volume', label: 'Volume', type: 'select', options, value: volume, required: true, shown },
    { name: 'paths', label: 'Only these images and folders', type: 'textarea', value: paths, hint, shown: hasImages },
  ];
}

/**
 * @param {Partial<Spec>} s
 * @returns {Field[]}
 */
function timeFields(s) {
  const zone = s.zone ?? Intl.DateTimeFormat().resolvedOptions().timeZone;
  const options = retentions.map((rule) => [rule, rule]);
  if (!s.name) options.unshift(['', 'Default for these times']);
  return [
    ...choiceOrText(
      { name: 'when', label: 'When', options: times, value: s.when },
      'Times',
      'such as 23:15, wed,sat 06:00, every 2h, or the five fields of cron',
    ),
    { name: 'zone', label: 'Time zone', value: zone, options: Intl.supportedValuesOf('timeZone') },
    ...choiceOrText(
      { name: 'keep', label: 'Retention', options, value: s.keep, shown: makesCopies },
      'Custom retention',
      'such as 30 daily, 3 last, or within 2d, 8 weekly',
    ),
  ];
}

/**
 * @param {Partial<Spec>} s
 * @param {Offer} offer
 * @returns {Field[]}
 */
function destinationFields(s, offer) {
  const keys = new Set([...offer.destinations.map((d) => d.key), ...(s.to ? [destinationKey(s)] : [])]);
  const options = [...keys].map((key) => [key, key]);
  const list = { name: 'to', label: 'Destination', options, value: destinationKey(s), shown: hasDestination };
  const shares = [...new Set([0, 10, 100, s.readPercent ?? 0])];
  return [
    ...choiceOrText(list, 'Folder or address', '/FOLDER, restic:REPOSITORY or rclone:REMOTE:PATH'),
    {
      name: 'read',
      label: 'Verify per run',
      type: 'select',
      options: shares.map((n) => [String(n), n ? `${n} % of the files` : 'Only the list of files']),
      value: String(s.name ? (s.readPercent ?? 0) : 10),
      shown: (v) => v.task === 'verify',
    },
    { name: 'compress', label: 'Compress', type: 'check', value: s.compress, shown: (v) => v.task === 'backup' },
    {
      name: 'encrypt',
      label: 'Encrypt',
      type: 'check',
      value: s.encrypt,
      hint: 'A destination with a passphrase always encrypts backups. Others need a password in /etc/lunar/backup.env.',
      shown: (v) => canEncrypt(v) && !isNewDatabaseTask(v, s),
    },
  ];
}

/**
 * @param {Partial<Spec>} s
 * @param {Schema<'Node'>[]} nodes
 * @returns {Field[]}
 */
function runFields(s, nodes) {
  const names = new Set(nodes.filter((n) => n.role !== 'witness').map((n) => n.name));
  if (s.node) names.add(s.node);
  const options = [['', 'Any node'], ...[...names].map((name) => [name, name])];
  const shown = () => names.size > 1 || Boolean(s.node);
  return [
    { name: 'noHooks', label: "Do not run the images' hooks", type: 'check', value: s.noHooks, shown: hasImages },
    { ...bandwidthField(s.bandwidth), shown: hasBandwidth },
    { name: 'node', label: 'Run on', type: 'select', options, value: s.node, shown },
  ];
}

/**
 * specOf returns what the form says. A schedule without a name gets a free one.
 * @param {Values} v
 * @param {Offer} offer
 * @param {Partial<Spec>} was
 * @returns {Spec}
 */
function specOf(v, offer, was) {
  const chosen = (/** @type {string} */ name) => (v[name] === other ? v[`${name}Text`] : v[name]);
  const paths = hasImages(v) ? String(v.paths).split('\n').filter(Boolean) : [];
  const sources = paths.length ? paths.map((path) => `${v.volume}/${path}`) : [v.volume];
  const listed = v.to === destinationKey(was) ? was : offer.destinations.find((d) => d.key === v.to);
  const at = hasDestination(v) ? (listed ?? { to: chosen('to'), envFile: '' }) : undefined;
  let name = v.name || v.task;
  for (let n = 2; !v.name && offer.schedules.some((s) => s.name === name); n++) name = `${v.task}-${n}`;
  return {
    name,
    task: v.task,
    sources: v.task === 'database' ? [] : sources,
    when: chosen('when'),
    zone: v.zone,
    keep: makesCopies(v) ? chosen('keep') : '',
    to: at?.to ?? '',
    envFile: at?.envFile ?? '',
    node: v.node,
    noHooks: hasImages(v) && v.noHooks,
    compress: v.task === 'backup' && v.compress,
    encrypt: isNewDatabaseTask(v, was) || (canEncrypt(v) && v.encrypt),
    readPercent: v.task === 'verify' ? Number(v.read) : 0,
    bandwidth: hasBandwidth(v) ? v.bandwidth : 0,
  };
}

/**
 * differences returns the settings of next that are not those of was, without name and task.
 * @param {Spec} next
 * @param {Values} was
 * @returns {Values}
 */
function differences({ name: _name, task: _task, ...next }, was) {
  const text = (/** @type {unknown} */ value) => String(value || '');
  return Object.fromEntries(Object.entries(next).filter(([key, value]) => text(value) !== text(was[key])));
}

/**
 * flagsOf writes settings as lunarctl's flags.
 * @param {Values} settings
 */
function flagsOf(settings) {
  return Object.entries(settings).flatMap(([key, value]) => {
    if (key === 'sources') return value.flatMap((/** @type {string} */ source) => ['--source', source]);
    if (key === 'readPercent') return ['--read', `${value}%`];
    if (key === 'bandwidth') return ['--bandwidth', String(value)];
    const flag = `--${key.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`)}`;
    if (typeof value === 'boolean') return [value ? flag : `${flag}=false`];
    return [flag, value];
  });
}

/**
 * @param {Spec} spec
 * @param {Partial<Spec>} was
 * @returns {string[]}
 */
function commandFor(spec, was) {
  if (was.name) return ['lunarctl', 'schedule', 'set', was.name, ...flagsOf(differences(spec, was))];
  const flags = flagsOf(differences(spec, { sources: spec.sources }));
  return ['lunarctl', 'schedule', 'create', spec.name, spec.task, ...(spec.sources ?? []), ...flags];
}

/**
 * remarksOn says beforehand what needs root, and warns of a doubtful destination.
 * @param {Values} v
 * @param {Offer} offer
 * @param {Partial<Spec>} was
 */
function remarksOn(v, offer, was) {
  if (v.task === 'check' || v.task === 'repair')
    return h('p', { class: 'notice' }, 'Each run pauses the I/O of hosts.');
  if (!hasDestination(v)) return null;
  if (!needsRoot(v, was)) return mountNotice(offer.destinations.find((d) => d.key === v.to));
  const why =
    v.task === 'database'
      ? "Only root can choose the destination of a database backup, because it contains the cluster's keys."
      : `Only root can specify another folder or repository. ${howToOffer(offer.root)}`;
  const complete = v.to !== other || v.toText;
  return [h('p', { class: 'notice' }, why), complete && rootCommand(commandFor(specOf(v, offer, was), was))];
}

/**
 * @param {Values} v
 * @param {Partial<Spec>} was
 */
const needsRoot = (v, was) => hasDestination(v) && (v.to === other || isNewDatabaseTask(v, was));

/**
 * @param {Spec} spec
 * @param {Partial<Spec>} was
 * @param {boolean} force
 * @returns {Promise<Schema<'Schedule'>>}
 */
const send = (spec, was, force) =>
  was.name
    ? change('PATCH', `/schedules/${seg(was.name)}`, { ...differences(spec, was), force })
    : change('POST', '/schedules', { ...spec, force });

/**
 * editSchedule changes a schedule. Given settings without a name, it makes one that starts from them.
 * @param {Partial<Spec>} was
 */
export async function editSchedule(was) {
  /** @type {[Offer, Schema<'Volume'>[], Schema<'Node'>[]]} */
  const [offer, volumes, nodes] = await Promise.all([readOffer(), get('/volumes'), get('/nodes')]);
  const title = was.name ? `Change ${was.name}` : 'New schedule';
  const verb = was.name ? 'Save' : 'Create';
  const fixed = was.name ? { name: was.name, task: was.task } : {};
  /** @type {Field[]} */
  const identity = [
    { name: 'task', label: 'Task', type: 'select', options: Object.entries(taskNames), value: was.task },
    { name: 'name', label: 'Name', hint: 'Default: the task name' },
  ];
  /** @type {Field[]} */
  const fields = [
    ...(was.name ? [] : identity),
    ...sourceFields(was, volumes),
    ...timeFields(was),
    ...destinationFields(was, offer),
    ...runFields(was, nodes),
  ];
  ask({
    title,
    verb,
    kind: 'columns',
    fields: fields.map((f) => ({ ...f, shown: (/** @type {Values} */ v) => f.shown?.({ ...v, ...fixed }) ?? true })),
    preview: (entered) => remarksOn({ ...entered, ...fixed }, offer, was),
    act: (entered, form) =>
      askBeforeForce({ title, verb: `${verb} anyway`, form }, async (force) => {
        const v = { ...entered, ...fixed };
        const spec = specOf(v, offer, was);
        const sent = send(spec, was, force);
        const s = await (needsRoot(v, was) ? sent : orRootCommand(sent, commandFor(spec, was)));
        const keeps = s.keep && !spec.keep ? [`it keeps ${s.keep}`] : [];
        const done = `Schedule ${s.name} is ${was.name ? 'changed' : 'created'}`;
        return [done, ...keeps, ...(s.warnings ?? [])].join('; ');
      }),
  });
}
