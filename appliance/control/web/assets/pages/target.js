// One target: its dialog, and the forms that change it.
import { admin, change, get, poll, session, targetPath } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, dialog, facts, h, pill, refill, table, when } from '../ui.js';
import { allow, chapText, disallow, removeCHAP, restrict, setCHAP } from './access.js';
import { askBeforeForce } from './force.js';
import { mapDisk } from './map-disk.js';
import { showConnection } from './portals.js';
import { chooseNodes } from './target-nodes.js';

/** @typedef {Schema<'Target'>} Target */

/**
 * @typedef {object} Exports what the cluster offers to hosts, at one moment
 * @property {Target[]} targets
 * @property {Schema<'Session'>[]} sessions of all nodes that answer
 * @property {Schema<'Host'>[]} hosts with their paths
 * @property {Schema<'HostGroup'>[]} groups
 * @property {boolean} [stale] hosts and groups may be outdated
 * @property {string[]} silent the nodes that do not
 * @property {Schema<'Node'>[]} nodes
 */

/**
 * showTarget opens a target's dialog, and keeps it current until the target is gone.
 * @param {string} name
 * @param {() => Exports} latest
 */
export function showTarget(name, latest) {
  liveDialog(name, latest, (all) => {
    const t = all.targets.find((other) => other.name === name);
    return t && [targetFacts(t, all), targetButtons(t, all.nodes), lunTable(t)];
  });
}

/**
 * liveDialog redraws a dialog with each new reading, and closes it when draw returns nothing.
 * @param {string} name
 * @param {() => Exports} latest
 * @param {(all: Exports) => unknown} draw
 */
export function liveDialog(name, latest, draw) {
  const end = new AbortController();
  /** @type {Exports | undefined} */
  let shown;
  /** @type {(close: () => void, body: HTMLElement) => void} */
  const content = (close, body) => {
    poll(250, end.signal, async () => {
      if (shown === latest()) return;
      shown = latest();
      const parts = draw(shown);
      if (parts) refill(body, parts);
      else close();
    });
  };
  dialog(name, content, { wide: true, onclose: () => end.abort() });
}

/**
 * @param {Target} t
 * @param {Exports} all
 */
function targetFacts(t, { sessions, silent }) {
  const hosts = sessions
    .filter((s) => s.target === t.name)
    .map((s) => h('div', {}, s.initiator, ' ', h('span', { class: 'dim' }, `from ${s.remote}, on ${s.node}`)));
  if (silent.length) hosts.push(h('div', {}, `not known on ${silent.join(', ')}`));
  const known = {
    'Who may log in': t.restricted ? t.allow?.join(', ') || 'nobody' : 'everyone',
    CHAP: chapText(t.chap),
    'Managed by':
      t.managedBy &&
      h('a', { href: `#/targets?view=${t.managedBy.startsWith('host ') ? 'hosts' : 'groups'}` }, t.managedBy),
    'Offered on': t.nodes?.join(', '),
    'Retired LUNs': t.retired?.map((l) => l.number).join(', '),
    'Logged in': hosts.length ? hosts : 'nobody',
    Problem: t.reason && sentence(t.reason),
    Created: when(t.created),
  };
  return facts(...Object.entries(known).flat());
}

/**
 * @param {Target} t
 * @param {Schema<'Node'>[]} nodes
 */
function targetButtons(t, nodes) {
  const connect = button('Connect a host', () => showConnection(nodes, t), { key: 'connect' });
  if (!admin()) return h('div', { class: 'buttons' }, connect);
  return h(
    'div',
    { class: 'buttons' },
    button('Map image …', () => mapImage(t), { kind: 'primary', key: 'map' }),
    connect,
    !t.managedBy && [
      button('Allow initiator …', () => allow(t), { key: 'allow' }),
      !t.restricted && button('Restrict …', () => restrict(t), { key: 'restrict' }),
      t.allow?.length ? button('Remove initiator …', () => disallow(t), { key: 'disallow' }) : null,
      button('Set CHAP …', () => setCHAP(t), { key: 'chap' }),
      t.chap && button('Remove CHAP …', () => removeCHAP(t), { key: 'no chap' }),
    ],
    nodes.length > 1 ? button('Choose nodes …', () => chooseNodes(t), { key: 'nodes' }) : null,
    !t.managedBy && button('Delete …', () => deleteTarget(t), { kind: 'danger', key: 'delete' }),
  );
}

/** @param {Target} t */
function lunTable(t) {
  const rows = (t.luns ?? []).map((l) => [
    String(l.number),
    l.image + (l.readOnly ? ' (read-only)' : ''),
    bytes(l.size),
    [pill(l.state), l.reason && [' ', sentence(l.reason)]],
    h('code', {}, `naa.${l.naa}`),
    admin() && button('Unmap …', () => unmap(t, l), { key: `unmap ${l.number}` }),
  ]);
  return table('LUNs', ['LUN', 'Image', 'Size', `State on ${session.node}`, 'Identity', ''], rows, 'No LUN is mapped.');
}

export function createTarget() {
  ask({
    title: 'New target',
    verb: 'Create',
    about: 'A target offers images as LUNs. Only the initiators that you allow may log in.',
    fields: [
      { name: 'name', label: 'iSCSI name', required: true, hint: 'such as iqn.2026-01.example:vms' },
      { name: 'allow', label: 'Initiators', hint: 'Names, separated by commas. You can also allow them later.' },
    ],
    act: async (/** @type {{name: string, allow: string}} */ { name, allow: typed }) => {
      await change('POST', '/targets', { name, allow: typed.split(/[\s,]+/).filter(Boolean) });
      return `${name} is offered`;
    },
  });
}

/** @param {Target} t */
export async function mapImage(t) {
  /** @type {Schema<'Image'>[]} */
  const images = await get('/images').catch(() => []); // then the name is typed
  const options = images.map((i) => `${i.volume}/${i.path}`);
  ask({
    title: `Map an image in ${t.name}`,
    verb: 'Map',
    fields: [
      { name: 'image', label: 'Image', options, required: true, hint: 'VOLUME/PATH, or VOLUME/PATH@SNAPSHOT' },
      { name: 'lun', label: 'LUN', pattern: '[0-9]*', hint: 'empty: automatic' },
    ],
    act: (/** @type {{image: string, lun: string}} */ { image, lun }, form) => {
      const order = { image, lun: lun ? Number(lun) : null };
      return mapDisk(`${targetPath(t.name)}/luns`, order, form, (mapped) => `${image} is LUN ${mapped.number}`);
    },
  });
}

/**
 * @param {Target} t
 * @param {Schema<'LUN'>} lun
 */
export function unmap(t, { number, image }) {
  const title = `Unmap LUN ${number}`;
  /** @param {boolean} force */
  const attempt = async (force) => {
    await change('DELETE', `${targetPath(t.name)}/luns/${number}?force=${force}&image=${encodeURIComponent(image)}`);
    return `LUN ${number} is unmapped`;
  };
  ask({
    title,
    verb: 'Unmap',
    danger: true,
    about: `${t.name} no longer offers ${image}. The image stays.`,
    act: (_, form) => askBeforeForce({ title, verb: 'Unmap anyway', form }, attempt),
  });
}

/** @param {Target} t */
export function deleteTarget(t) {
  const title = `Delete ${t.name}`;
  /** @param {boolean} force */
  const attempt = async (force) => {
    await change('DELETE', `${targetPath(t.name)}?force=${force}`);
    return `${t.name} is deleted`;
  };
  ask({
    title,
    verb: 'Delete',
    danger: true,
    about: 'Its images stay.',
    preview: () => t.sessions > 0 && h('p', { class: 'notice' }, 'Hosts are logged in, and would lose their disks.'),
    act: (_, form) => askBeforeForce({ title, verb: 'Delete anyway', form }, attempt),
  });
}
