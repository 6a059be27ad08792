// The form of a replica's settings.
import { change, get } from '../api.js';
import { ask, toast } from '../ui.js';
import { bandwidthField } from './quantities.js';
import { listOf, minuteNs, replicaPath } from './replica-words.js';
import { knownSites } from './sites.js';

/** @typedef {Schema<'Replica'>} Replica */
/** @typedef {import('../ui.js').Values} Values */

/** @param {string[]} sources */
const sourcesField = (sources) => ({
  name: 'sources',
  label: 'Images',
  type: 'textarea',
  required: true,
  value: sources.join('\n'),
  hint:
    'A volume, or its folders and images as VOLUME/PATH, one per line. New images in them are included ' +
    'automatically.',
});

/**
 * @param {Partial<Replica>} r
 * @returns {import('../ui.js').Field[]}
 */
const settingFields = (r) => [
  { name: 'every', label: 'Interval', type: 'duration', required: true, value: r.everyNs },
  { ...bandwidthField(r.rate), name: 'rate', hint: 'Leave empty for no limit' },
  { name: 'keep', label: 'Retention at this site', value: r.keep, hint: 'such as 24 hourly, 7 daily' },
  { name: 'hooks', label: 'Run image hooks', type: 'check', value: !r.noHooks },
  { name: 'compress', label: 'Compress in transit', type: 'check', value: !r.noCompress },
  {
    name: 'strict',
    label: 'After a restart, serve images only once the other site responds',
    type: 'check',
    value: !!r.strict,
  },
];

/** @param {Values} v */
const settingsOf = (v) => ({
  everyNs: v.every,
  rate: v.rate,
  keep: v.keep,
  noHooks: !v.hooks,
  noCompress: !v.compress,
  strict: Boolean(v.strict),
});

/**
 * @param {Replica} r
 * @param {string} done
 */
function report(r, done) {
  for (const warning of r.warnings ?? []) toast(warning);
  return `Replica ${r.name} is ${done}`;
}

export async function newReplica() {
  /** @type {[Schema<'Site'>[], Schema<'Volume'>[]]} */
  const [sites, volumes] = await Promise.all([knownSites(), get('/volumes')]);
  if (!sites.length) throw new Error('Pair this cluster with another site first.');
  ask({
    title: 'New replica',
    verb: 'Create',
    kind: 'columns',
    about:
      'Identities, targets and access rules are replicated with the images. The initial sync runs in the ' +
      'background.',
    fields: [
      { name: 'name', label: 'Name', required: true, hint: 'the same at both sites' },
      { name: 'site', label: 'Destination site', type: 'select', options: sites.map(({ name }) => [name, name]) },
      sourcesField(volumes.slice(0, 1).map(({ name }) => name)),
      {
        name: 'to',
        label: 'Destination folder',
        required: true,
        hint: 'A VOLUME or VOLUME/FOLDER that the destination site allows',
      },
      ...settingFields({ everyNs: 15 * minuteNs }),
      { name: 'paused', label: 'Send nothing yet: seed the replica from a backup', type: 'check' },
    ],
    act: async (v) => {
      /** @type {Schema<'CreateReplica'>} */
      const request = { name: v.name, site: v.site, to: v.to, sources: listOf(v.sources), paused: v.paused };
      return report(await change('POST', '/replicas', { ...request, ...settingsOf(v) }), 'created');
    },
  });
}

/** @param {Replica} r */
export function changeReplica(r) {
  const volume = { name: 'sources', label: 'Volume', value: r.volume, hint: 'pause the replica before you change it' };
  const fields = [
    ...(r.role === 'primary' ? [sourcesField(r.sources ?? [])] : []),
    ...(r.role === 'standby' ? [volume] : []),
    { name: 'site', label: 'Remote site', value: r.site, hint: 'change it only to replace a removed site' },
    {
      name: 'verify',
      label: 'Verify every',
      type: 'duration',
      value: r.verifyEveryNs ?? 0,
      hint: 'Leave empty to verify only on request',
    },
    ...(r.role === 'primary'
      ? [
          {
            name: 'to',
            label: 'Recreate the standby in',
            value: '',
            hint: 'VOLUME or VOLUME/FOLDER, if the other site lacks the replica',
          },
        ]
      : []),
    ...settingFields(r),
  ];
  const wishOf = (/** @type {Values} */ v) => ({
    ...settingsOf(v),
    sources: v.sources && listOf(v.sources),
    site: v.site,
    to: v.to,
    verifyEveryNs: v.verify,
  });
  /** @type {Values} */
  const before = wishOf(Object.fromEntries(fields.map((f) => [f.name, f.value])));
  ask({
    title: `Change ${r.name}`,
    verb: 'Save',
    kind: 'columns',
    about: 'Each site has its own settings. Transfer settings apply only while the site is the primary.',
    fields,
    act: async (v) => {
      const changed = Object.entries(wishOf(v)).filter(([key, value]) => String(value) !== String(before[key]));
      if (!changed.length) return 'Nothing was changed';
      return report(await change('PATCH', replicaPath(r), Object.fromEntries(changed)), 'changed');
    },
  });
}
