// The cluster's page: its drawing, nodes, networks, and the paths between them.
import { admin, get, poll, volumePath } from '../api.js';
import { reason, sentence } from '../prose.js';
import { button, bytes, fill, h, pill, problem, refill, section, table } from '../ui.js';
import { drawCluster, narrow } from './drawing.js';
import { fencingPanel } from './fencing.js';
import { heartbeatsSection, networksSection } from './networks.js';
import { supportLink } from './node.js';
import { nodesSection } from './nodes.js';
import { startUpdate, updatePanel } from './update.js';
import { validate } from './validate.js';

/** @typedef {Schema<'VolumeDetail'>} Volume */

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
export function show(main, signal) {
  const picture = h('div', { class: 'map', 'data-key': 'map', hidden: true });
  const [failure, notes] = [h('div', {}), h('div', {})];
  const rest = h('div', { class: 'panels' });
  const maintenance = admin() && [supportLink(), button('Update …', startUpdate, { key: 'update' })];
  const check = admin() && button('Validate cluster', validate, { key: 'validate' });
  main.append(
    h('div', { class: 'actions head' }, maintenance, check),
    failure,
    notes,
    updatePanel(signal),
    picture,
    rest,
    fencingPanel(signal),
  );
  let redraw = () => {};
  narrow.addEventListener('change', () => redraw(), { signal });
  const load = async () => {
    const { cluster, networks, volumes, beats } = await readCluster(signal);
    const known = networks.networks ?? [];
    const faults = known.flatMap((n) => (n.faults ?? []).map((fault) => `${n.name}: ${fault.text}`));
    for (const r of networks.fallbackRoutes ?? []) faults.push(`${r.peer} shares no working network with this node`);
    refill(notes, notices([cluster.reason, ...(cluster.advice ?? []), ...faults, ...(networks.warnings ?? [])]));
    const shared = known.filter((n) => !n.local);
    picture.hidden = (cluster.nodes?.length ?? 0) < 2;
    redraw = () => fill(picture, drawCluster(cluster, shared, volumes));
    redraw();
    refill(
      rest,
      nodesSection(cluster, known),
      known.length > 0 && networksSection(networks),
      volumes.length > 0 && pathsSection(volumes),
      Boolean(beats.paths?.length) && heartbeatsSection(beats),
    );
  };
  poll(2000, signal, load, (e) => fill(failure, e && problem(e)));
}

/** @param {AbortSignal} signal */
async function readCluster(signal) {
  /** @param {string} path */
  const read = (path) => get(path, { signal });
  /** @type {[Schema<'Cluster'>, Schema<'Networks'>, Schema<'Volume'>[], Schema<'Heartbeats'>]} */
  const [cluster, networks, listed, beats] = await Promise.all([
    read('/cluster'),
    read('/networks'),
    read('/volumes'),
    read('/heartbeats'),
  ]);
  /** @type {Volume[]} */
  const volumes = await Promise.all(listed.map((v) => read(volumePath(v.name)).catch(() => ({ ...v, nodes: [] }))));
  return { cluster, networks, volumes, beats };
}

/** @param {(string | undefined)[]} texts */
const notices = (texts) => texts.map((text) => (text ? h('p', { class: 'notice' }, sentence(text)) : null));

/** @param {Volume[]} volumes */
function pathsSection(volumes) {
  const heads = ['Volume', 'Node', 'State', 'Role', 'Reason', 'Direct read / write', 'Redirected read / write'];
  const rows = volumes.flatMap((v) =>
    (v.nodes ?? []).map((p) => [
      h('strong', {}, v.name),
      p.node,
      pill(p.state, p.reason),
      v.coordinator === p.node ? 'coordinator' : '–',
      reason(p, v.name) || '–',
      `${bytes(p.directRead.bytes)} / ${bytes(p.directWrite.bytes)}`,
      `${bytes(p.redirectedRead.bytes)} / ${bytes(p.redirectedWrite.bytes)}`,
    ]),
  );
  return section('Paths to volumes', null, table('Paths to volumes', heads, rows, 'No node has a volume.'));
}
