// The destinations that the console may use, and the commands for what only root may do there.
import { get, Refusal, session } from '../api.js';
import { h } from '../ui.js';
import { rootCommand } from './command.js';

/**
 * @typedef {object} Destination
 * @property {string} key its value in a form or an address
 * @property {string} to
 * @property {string} envFile
 * @property {string} node the only one that has it, or empty
 * @property {boolean} writable false: a schedule only verifies it
 * @property {boolean} encrypt a schedule's backups there are encrypted
 * @property {boolean} compress
 * @property {boolean} unmounted it is a folder on which nothing is mounted
 */

/** @typedef {{destinations: Destination[], schedules: Schema<'Schedule'>[], root: string}} Offer */

/** @param {{to?: string, envFile?: string}} at */
export const destinationKey = ({ to = '', envFile }) => (envFile ? `${to} (${envFile})` : to);

/**
 * readOffer returns the schedules' destinations, the named destinations, and then the node's other folders.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Offer>}
 */
export async function readOffer(signal) {
  /** @type {[Schema<'Schedule'>[], Schema<'BackupFolders'>, Schema<'BackupDestination'>[]]} */
  const [schedules, offered, named] = await Promise.all([
    get('/schedules', { signal }),
    get('/backup-folders', { signal }),
    get('/backup-destinations', { signal }),
  ]);
  const folders = offered.folders ?? [];
  const users = schedules.filter((s) => s.task === 'backup' || s.task === 'verify');
  const places = [...named.map((d) => `dest:${d.name}`), ...folders.map((f) => f.path)];
  const uses = [...users, ...places.map((to) => ({ task: 'backup', to }))];
  const destinations = [...Map.groupBy(uses, destinationKey)].map(([key, same]) => {
    /** @type {Partial<Schema<'Schedule'>>[]} */
    const all = same;
    const { to = '', envFile = '', node = '' } = all.find((s) => !s.node || s.node === session.node) ?? all[0];
    return {
      key,
      to,
      envFile,
      node,
      writable: all.some((s) => s.task === 'backup'),
      encrypt: users.some((s) => s.to === to && s.encrypt),
      compress: all.some((s) => s.compress),
      unmounted: folders.some((f) => f.path === to && !f.mounted),
    };
  });
  return { destinations, schedules, root: offered.root };
}

/** @param {Destination} d */
export const isHere = (d) => !d.node || d.node === session.node;

/** @param {Destination} d */
export const fromFlags = (d) => ['--from', d.to, ...(d.envFile ? ['--env-file', d.envFile] : [])];

/** @param {Destination | undefined} d */
export function mountNotice(d) {
  if (!d?.unmounted) return null;
  const text = `Nothing is mounted on ${d.to}. If it is on this node's own disk, the copies are lost with the node.`;
  return h('p', { class: 'notice' }, text);
}

/** @param {string} root */
export const howToOffer = (root) =>
  'Add an NFS, SMB or S3 destination under Protection, Destinations.' +
  (root ? ` The console also offers the folders in ${root}.` : '');

/**
 * orRootCommand adds the command for root to a refusal that the console's role is the cause of.
 * @template T
 * @param {Promise<T>} call
 * @param {(string | false | undefined)[]} words
 */
export async function orRootCommand(call, words) {
  try {
    return await call;
  } catch (e) {
    if (!(e instanceof Refusal && e.reason === 'needs-root')) throw e;
    throw Object.assign(e, { hint: '', detail: rootCommand(words) });
  }
}
