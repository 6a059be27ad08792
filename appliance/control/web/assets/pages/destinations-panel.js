// The named backup destinations: NFS exports, SMB shares and S3 buckets that all nodes use.
import { admin, change, get, poll, seg } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, dialog, fill, h, problem, refill, section, table } from '../ui.js';
import { spaceWarning } from './access.js';

/** @typedef {Schema<'BackupDestination'>} Named */
/** @typedef {Record<string, string>} Entered the fields of the form, by name */

const route = '/backup-destinations';
const types = ['nfs', 'smb', 's3'].map((type) => [type, type.toUpperCase()]);

const passphraseFields = [
  {
    name: 'passphrase',
    label: 'Encryption passphrase',
    type: 'password',
    autocomplete: 'new-password',
    hint: 'At least 12 characters. Keep a copy outside the cluster: without it, the backups cannot be restored.',
  },
  {
    name: 'passphraseAgain',
    label: 'Repeat the passphrase',
    type: 'password',
    autocomplete: 'new-password',
    repeats: 'passphrase',
  },
  { name: 'unencrypted', label: 'Allow unencrypted backups', type: 'check', hint: 'over NFS, SMB or plain HTTP' },
];

/**
 * destinationsPanel lists the destinations until signal aborts.
 * @param {{signal: AbortSignal, onChange?: () => void}} options
 */
export function destinationsPanel({ signal, onChange = () => {} }) {
  if (!admin()) return h('p', { class: 'empty' }, 'Only administrators manage destinations.');
  const notes = h('div', {});
  const list = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  const load = async () => refill(list, listSection(await get(route, { signal }), onChange));
  poll(5000, signal, load, (e) => fill(notes, e && problem(e)));
  return h('div', {}, notes, list);
}

/**
 * @param {Named[]} all
 * @param {() => void} onChange
 */
function listSection(all, onChange) {
  const name = all.some((d) => d.name === 'backups') ? '' : 'backups';
  const rows = all.map((d) => [
    h('strong', {}, `dest:${d.name}`),
    d.type.toUpperCase(),
    d.address,
    d.encrypted ? 'set' : 'none',
    d.schedules?.join(', ') ?? 'none',
    h(
      'span',
      { class: 'row-buttons' },
      button('Test', () => test(d), { key: `test ${d.name}` }),
      button('Change …', () => edit(d, onChange), { key: `change ${d.name}` }),
      button('Remove …', () => remove(d, onChange), { kind: 'danger', key: `remove ${d.name}` }),
    ),
  ]);
  return section(
    'Backup destinations',
    button('Add destination', () => edit({ name }, onChange), { kind: 'primary', key: 'new' }),
    table(
      'Backup destinations',
      ['Destination', 'Type', 'Address', 'Passphrase', 'Schedules', ''],
      rows,
      'No destinations yet. Add an NFS export, an SMB share or an S3 bucket, and every node can back up to it.',
    ),
  );
}

/** @param {Partial<Named>} d */
function serverFields(d) {
  /**
   * @param {string} kinds the types that have the field
   * @param {string} [value]
   */
  const of = (kinds, value) => ({
    required: true,
    value: d.type && kinds.includes(d.type) ? value : '',
    shown: (/** @type {Entered} */ v) => kinds.includes(v.type),
  });
  const secret = { type: 'password', autocomplete: 'new-password', hint: 'It is never shown again.' };
  return [
    { ...of('nfs smb', d.server), name: 'server', label: 'Server', hint: 'HOST, or HOST:PORT' },
    { ...of('nfs', d.share), name: 'export', label: 'Export path', hint: 'such as /srv/backups' },
    { ...of('smb', d.share), name: 'share', label: 'Share', hint: 'SHARE, or SHARE/FOLDER' },
    { ...of('smb', d.user), name: 'user', label: 'User name', hint: 'USER, or DOMAIN\\USER' },
    { ...of('smb'), ...secret, name: 'password', label: 'Password' },
    { ...of('s3', d.server), name: 'endpoint', label: 'Endpoint', hint: 'its URL, without the bucket' },
    { ...of('s3', d.share), name: 'bucket', label: 'Bucket', hint: 'BUCKET, or BUCKET/FOLDER' },
    { ...of('s3', d.user), name: 'accessKey', label: 'Access key' },
    { ...of('s3'), ...secret, name: 'secretKey', label: 'Secret key' },
    { ...of('s3', d.region), name: 'region', label: 'Region (optional)', required: false },
    { ...of('s3'), name: 'privateCA', label: 'Private CA', type: 'check', value: Boolean(d.ca), required: false },
    {
      ...of('s3', d.ca),
      name: 'ca',
      label: 'CA certificate (PEM)',
      type: 'textarea',
      shown: (/** @type {Entered} */ v) => v.type === 's3' && v.privateCA,
    },
  ];
}

/**
 * settingsOf leaves out the fields that the form hides.
 * @param {Entered} v
 */
function settingsOf(v) {
  if (v.type === 'nfs') return { server: v.server, share: v.export };
  if (v.type === 'smb') return { server: v.server, share: v.share, user: v.user, secret: v.password };
  const ca = v.privateCA ? v.ca : '';
  return { server: v.endpoint, share: v.bucket, user: v.accessKey, secret: v.secretKey, region: v.region, ca };
}

/**
 * @param {Partial<Named>} d has only a suggested name if the destination is new
 * @param {() => void} onChange
 */
function edit(d, onChange) {
  const replace = Boolean(d.type);
  ask({
    title: replace ? `Change ${d.name}` : 'New backup destination',
    verb: replace ? 'Test and save' : 'Test and add',
    about: replace && 'Existing backups are not moved if you change the address.',
    fields: [
      { name: 'type', label: 'Type', type: 'select', options: types, value: d.type },
      !replace && { name: 'name', label: 'Name', required: true, value: d.name },
      ...serverFields(d),
      ...(d.encrypted ? [] : passphraseFields),
      { name: 'force', label: 'Save even if the test fails', type: 'check' },
    ],
    preview: (v) => v.type === 'smb' && spaceWarning(v.password),
    act: async (v) => {
      const common = { name: v.name ?? d.name, type: v.type, remoteOnly: true, replace, force: Boolean(v.force) };
      const encryption = { passphrase: v.passphrase, unencrypted: Boolean(v.unencrypted) };
      /** @type {Schema<'TestedDestination'>} */
      const saved = await change('POST', route, { ...common, ...settingsOf(v), ...encryption });
      onChange();
      const missing = (saved.tests ?? []).filter((t) => t.down || t.failure).map((t) => t.node);
      const result = missing.length ? `has not passed on ${missing.join(', ')}` : 'passed on every node';
      return `dest:${saved.name} is saved. The test ${result}.`;
    },
  });
}

/** @param {Schema<'DestinationTest'>} t */
function resultRow(t) {
  if (t.failure) return [t.node, [h('span', { class: 'pill bad' }, 'Failed'), ' ', sentence(t.failure)]];
  return [t.node, t.down ? 'Skipped: the node is down' : 'Passed'];
}

/** @param {Named} d */
async function test(d) {
  const results = h('div', { 'aria-live': 'polite' }, h('p', {}, `Each node writes a test file to ${d.address} …`));
  dialog(`Test of ${d.name}`, () => results, { wide: true });
  try {
    /** @type {Schema<'TestedDestination'>} */
    const { tests } = await change('POST', `${route}/${seg(d.name)}/test`);
    fill(results, table('Results', ['Node', 'Result'], (tests ?? []).map(resultRow), 'No node has run the test.'));
  } catch (e) {
    fill(results, problem(e));
  }
}

/**
 * @param {Named} d
 * @param {() => void} onChange
 */
function remove(d, onChange) {
  const kept = d.encrypted ? ' With the same name and address, it gets its passphrase back.' : '';
  ask({
    title: `Remove ${d.name}`,
    verb: 'Remove',
    danger: true,
    about: `The backups at ${d.address} are not deleted. Add the destination again to restore them.${kept}`,
    act: async () => {
      await change('DELETE', `${route}/${seg(d.name)}`);
      onChange();
      return `${d.name} is removed`;
    },
  });
}
