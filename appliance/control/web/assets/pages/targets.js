// Targets, their LUNs, and who is logged in.
import { admin, get, poll, session } from '../api.js';
import { List, matches, search } from '../list.js';
import {
  button,
  bytes,
  count,
  fill,
  h,
  orToast,
  parameter,
  pill,
  plural,
  problem,
  refill,
  tabs,
  tallyOf,
  when,
} from '../ui.js';
import { allow, endSession } from './access.js';
import { assignDisk } from './host-forms.js';
import { groupsView, hostsView } from './hosts.js';
import { portalStrip, readPortals, showConnection } from './portals.js';
import { createTarget, deleteTarget, mapImage, showTarget, unmap } from './target.js';

/** @typedef {import('./target.js').Exports} Exports */
/** @typedef {Schema<'Target'>} Target */
/** @typedef {{target: Target, lun: Schema<'LUN'>}} Mapping */

/**
 * @typedef {object} View one of the page's lists
 * @property {string} name
 * @property {string} noun
 * @property {(all: Exports) => {text: string}[]} rows each with what the search looks at
 * @property {[string, () => void]} [create] the label and action of its button for a new object
 * @property {List<any>} list
 */

/**
 * @template T
 * @typedef {import('../list.js').Column<T>} Column
 */

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
export function show(main, signal) {
  /** @type {Exports} */
  let all;
  /** @type {string[]} */
  let words = [];
  let wanted = parameter('open');
  const latest = () => all;
  const views = allViews(latest);
  let view = views[parameter('view')] ?? views.targets;
  const [notes, missing, portals] = [h('div', {}), h('div', {}), h('div', {})];
  const place = h('div', { class: 'place' });
  const tally = h('span', { class: 'tally', role: 'status' }, 'Reading …');
  const buttons = h('span', { class: 'place' });
  const draw = () => {
    if (place.firstChild !== view.list.el) place.replaceChildren(view.list.el);
    if (!all) return;
    refill(buttons, pageButtons(view));
    const rows = view.rows(all);
    const seen = rows.filter((r) => matches(r.text.toLowerCase(), words));
    tally.textContent = tallyOf(seen.length, rows.length, view.noun);
    view.list.show(seen);
  };
  const load = async () => {
    all = await readExports(signal);
    fill(missing, missingParts(all));
    refill(portals, portalStrip(all.nodes));
    draw();
    if (all.targets.some((t) => t.name === wanted)) showTarget(wanted, latest);
    wanted = '';
  };
  const choices = Object.values(views).map((v) => [v, v.name]);
  const choice = tabs('What to list', choices, (picked) => {
    view = picked;
    draw();
  });
  choice.select(view);
  const field = search('targets, images, initiators', (/** @type {string[]} */ typed) => {
    words = typed;
    draw();
  });
  for (const { list } of Object.values(views)) signal.addEventListener('abort', () => list.end());
  main.append(notes, missing, portals, h('div', { class: 'tools' }, choice.el, field, tally, buttons), place);
  draw();
  poll(3000, signal, load, (e) => fill(notes, e && problem(e)));
}

/** @type {(latest: () => Exports) => Record<string, View>} */
const allViews = (latest) => ({
  targets: targetsView(latest),
  luns: lunsView(latest),
  hosts: hostsView(latest),
  groups: groupsView(latest),
  sessions: sessionsView(),
});

/** @param {Exports} all */
function missingParts({ silent, stale }) {
  return [
    silent.length > 0 && `The sessions of ${silent.join(', ')} are missing: no answer.`,
    stale && 'The cluster database does not answer. Hosts and groups may be outdated or missing.',
  ].map((text) => text && h('p', { class: 'notice' }, text));
}

/** @param {View} view */
function pageButtons({ create = ['New target …', createTarget] }) {
  return [
    h('span', { class: 'space' }),
    h('a', { class: 'button', href: '#/events?view=refused' }, 'Refused logins'),
    admin() && button(...create, { key: 'new' }),
    admin() && button('Assign disk …', () => orToast(assignDisk()), { kind: 'primary', key: 'assign' }),
  ];
}

/**
 * readExports counts each target's sessions from the list that the page shows, so that the two agree.
 * @param {AbortSignal} signal
 * @returns {Promise<Exports>}
 */
async function readExports(signal) {
  /** @type {[Target[], Schema<'Sessions'>, Schema<'Hosts'>, Schema<'Node'>[]]} */
  const [targets, { sessions, silent }, { hosts, groups, stale }, nodes] = await Promise.all([
    get('/targets', { signal }),
    get('/sessions', { signal }),
    get('/hosts', { signal }),
    readPortals(signal).catch(() => []), // hosts matter most when the members are not known
  ]);
  for (const t of targets) t.sessions = (sessions ?? []).filter((s) => s.target === t.name).length;
  return {
    targets,
    sessions: sessions ?? [],
    hosts: hosts ?? [],
    groups: groups ?? [],
    stale,
    silent: silent ?? [],
    nodes,
  };
}

/** @param {Target} t */
function admitted(t) {
  return (t.restricted ? plural(t.allow?.length ?? 0, 'initiator') : 'everyone') + (t.chap ? ', CHAP' : '');
}

/**
 * @param {Target} t
 * @param {() => Exports} latest
 */
function targetActions(t, latest) {
  return [
    button('Connect', () => showConnection(latest().nodes, t)),
    admin() && [
      button('Map …', () => mapImage(t)),
      !t.managedBy && button('Allow …', () => allow(t)),
      !t.managedBy && button('Delete …', () => deleteTarget(t), { kind: 'danger' }),
    ],
  ];
}

/**
 * @param {() => Exports} latest
 * @returns {View}
 */
function targetsView(latest) {
  /** @type {Column<Target>[]} */
  const columns = [
    { name: 'Target', class: 'grow', cell: (t) => h('strong', {}, t.name) },
    { name: 'LUNs', class: 'num', cell: (t) => plural(t.luns?.length ?? 0, 'LUN') },
    { name: 'Sessions', class: 'num', cell: (t) => plural(t.sessions, 'session') },
    { name: 'Who may log in', class: 'admitted', cell: admitted },
    { name: '', class: 'in-row four', cell: (t) => targetActions(t, latest) },
  ];
  /** @param {Target} t */
  const textOf = (t) => [t.name, ...(t.allow ?? []), ...(t.luns ?? []).map((l) => l.image)].join(' ');
  return {
    name: 'Targets',
    noun: 'target',
    rows: ({ targets }) => targets.map((t) => ({ ...t, text: textOf(t) })),
    list: new List({
      label: 'targets',
      columns,
      key: (t) => t.name,
      open: (t) => showTarget(t.name, latest),
      empty: () => 'No target.',
    }),
  };
}

/**
 * @param {() => Exports} latest
 * @returns {View}
 */
function lunsView(latest) {
  /** @type {Column<Mapping>[]} */
  const columns = [
    { name: 'Image', class: 'grow', cell: (m) => h('strong', {}, m.lun.image) },
    { name: 'Target', class: 'mapped', cell: (m) => m.target.name },
    { name: 'LUN', class: 'num', cell: (m) => `LUN ${m.lun.number}` },
    { name: 'Size', class: 'num', cell: (m) => bytes(m.lun.size) },
    { name: `State on ${session.node}`, class: 'state', cell: (m) => pill(m.lun.state, m.lun.reason) },
    { name: '', class: 'in-row', cell: (m) => admin() && button('Unmap …', () => unmap(m.target, m.lun)) },
  ];
  /** @param {Target} target */
  const rowsOf = (target) =>
    (target.luns ?? []).map((lun) => ({ target, lun, text: `${target.name} ${lun.image} ${lun.naa} ${lun.state}` }));
  return {
    name: 'LUNs',
    noun: 'LUN',
    rows: ({ targets }) => targets.flatMap(rowsOf),
    list: new List({
      label: 'LUNs',
      columns,
      key: (m) => `${m.target.name} ${m.lun.number}`,
      open: (m) => showTarget(m.target.name, latest),
      empty: () => 'No LUN.',
    }),
  };
}

/** @returns {View} */
function sessionsView() {
  /** @param {Schema<'Session'>} s */
  const canEnd = (s) => admin() && Boolean(s.target);
  /** @type {Column<Schema<'Session'>>[]} */
  const columns = [
    { name: 'Initiator', class: 'grow', cell: (s) => h('strong', {}, s.initiator) },
    { name: 'Target', class: 'target', cell: (s) => s.target || 'discovery' },
    { name: 'Node', class: 'node', cell: (s) => s.node },
    { name: 'Since', class: 'time', cell: (s) => when(s.since) },
    { name: 'Read / written', class: 'used', cell: (s) => `${bytes(s.read)} / ${bytes(s.written)}` },
    { name: 'Commands', class: 'num', cell: (s) => count(s.commands) },
    { name: '', class: 'in-row', cell: (s) => canEnd(s) && button('End …', () => endSession(s)) },
  ];
  return {
    name: 'Sessions',
    noun: 'session',
    rows: ({ sessions }) => sessions.map((s) => ({ ...s, text: [s.initiator, s.target, s.remote, s.node].join(' ') })),
    list: new List({
      label: 'sessions',
      columns,
      key: (/** @type {Schema<'Session'>} */ s) => `${s.node} ${s.tsih} ${s.isid}`,
      open: (s) => canEnd(s) && endSession(s),
      empty: () => 'No host is logged in.',
    }),
  };
}
