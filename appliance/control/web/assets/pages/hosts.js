// The hosts that are logged in, with their working and lost paths.
import { admin, change, seg } from '../api.js';
import { List } from '../list.js';
import { ask, button, dialog, h, plural, table, when } from '../ui.js';

/** @typedef {Schema<'Host'>} Host */

/** @param {Host} host */
const lostPaths = (host) => (host.paths ?? []).filter((p) => p.lostTargets?.length).length;

/** @param {Host} host */
function pathSummary(host) {
  const total = host.paths?.length ?? 0;
  const lost = lostPaths(host);
  return lost ? h('span', { class: 'pill warn' }, `${lost} of ${total} lost`) : plural(total, 'path');
}

/** @param {Schema<'HostPath'>} path */
function pathState(path) {
  if (!path.lostTargets?.length) return 'working';
  return [h('span', { class: 'pill warn' }, 'lost'), ` since ${when(path.lostSince)}: ${path.lostTargets.join(', ')}`];
}

/** @param {Host} host */
function showPaths(host) {
  const rows = (host.paths ?? []).map((p) => [p.node, p.portal, p.address, String(p.sessions), pathState(p)]);
  const columns = ['Node', 'Portal', 'Host address', 'Sessions', 'State'];
  dialog(host.initiator, () => table('Paths', columns, rows, 'No path.'), { wide: true });
}

/** @param {Host} host */
function forgetPaths(host) {
  ask({
    title: 'Forget lost paths',
    verb: 'Forget',
    about: `The warning about ${host.initiator} ends. Do this only if its paths were removed on purpose.`,
    act: async () => {
      await change('DELETE', `/hosts/${seg(host.initiator)}/lost-paths`);
      return 'The lost paths are no longer expected';
    },
  });
}

/** @returns {import('./targets.js').View} */
export function hostsView() {
  /** @type {import('../list.js').Column<Host>[]} */
  const columns = [
    { name: 'Initiator', class: 'grow', cell: (host) => h('strong', {}, host.initiator) },
    { name: 'Nodes', class: 'admitted', cell: (host) => (host.nodes ?? []).join(', ') },
    { name: 'Sessions', class: 'num', cell: (host) => plural(host.sessions, 'session') },
    { name: 'Paths', class: 'state', cell: pathSummary },
    {
      name: '',
      class: 'in-row',
      cell: (host) => admin() && lostPaths(host) > 0 && button('Forget …', () => forgetPaths(host)),
    },
  ];
  /** @param {Host} host */
  const textOf = (host) => [host.initiator, host.alias, ...(host.paths ?? []).map((p) => `${p.node} ${p.address}`)];
  return {
    name: 'Hosts',
    noun: 'host',
    rows: ({ hosts }) => hosts.map((host) => ({ ...host, text: textOf(host).join(' ') })),
    list: new List({
      label: 'hosts',
      columns,
      key: (host) => host.initiator,
      open: showPaths,
      empty: () => 'Nobody is logged in.',
    }),
  };
}
