// One search over everything that has a name.
import { get, lines, admin, seg } from './api.js';
import { h, fill, bytes, when, dialog } from './ui.js';
import { search, matches } from './list.js';
import { tasks, glossary } from './pages/help.js';
import { loadManual, sectionsOf } from './pages/manual-pages.js';
import { addressesOf } from './pages/nodes.js';

const perKind = 5; // results that are shown
const imagePage = (i) => `images?open=${seg(`${i.volume}/${i.path}`)}`;
const snapshotPage = (s) => `snapshots?open=${seg(`${s.volume}/${s.path}@${s.name}`)}`;
const targetPage = (t) => `targets?open=${seg(t.name)}`;

// sources gives for each kind a promise of its entries: [name, detail, page].
function sources(pages, signal) {
  const all = (path) => get(path, { signal });
  const each = async (list, entry) => (await list).map(entry);
  const targets = all('/targets');
  const hosts = all('/hosts');
  const networks = all('/networks').then((n) => n.networks);
  const events = [];
  const log = lines('/log', signal, () => {}, (more) => events.push(...more)).then(() => events.reverse());
  return {
    Page: each(pages, (p) => [p.name, '', p.path]),
    Node: networks.then((known) => each(all('/nodes'),
      (n) => [n.name, [n.state, ...addressesOf(n.name, known), n.address].join(' '), 'map'])),
    Network: each(networks, (n) => [n.name, n.subnets.join(', '), 'map']),
    Volume: each(all('/volumes'), (v) => [v.name, `${v.device || ''} ${v.wwid}`, 'volumes']),
    Image: each(all('/images'), (i) => [`${i.volume}/${i.path}`, bytes(i.size), imagePage(i)]),
    Snapshot: each(all('/snapshots?brief=true'), (s) => [`${s.volume}/${s.path}@${s.name}`, when(s.taken), snapshotPage(s)]),
    Schedule: each(all('/schedules'), (s) => [s.name, `${s.task} ${s.sources.join(' ')} ${s.to || ''}`, `protection?open=${seg(s.name)}`]),
    Target: each(targets, (t) => [t.name, (t.allow || []).join(', '), targetPage(t)]),
    LUN: targets.then((ts) => ts.flatMap((t) => t.luns.map((l) =>
      [`LUN ${l.number} of ${t.name}`, `${l.image} naa.${l.naa} ${l.serial}`, targetPage(t)]))),
    Host: each(hosts.then((known) => known.hosts.filter((host) => host.name)),
      (host) => [host.name, host.initiators.join(', '), 'targets?view=hosts']),
    Group: each(hosts.then((known) => known.groups), (g) => [g.name, g.hosts.join(', '), 'targets?view=groups']),
    Session: each(all('/sessions').then((s) => s.sessions || []),
      (s) => [s.initiator, `${s.remote} at ${s.node}`, 'targets?view=sessions']),
    User: each(admin() ? all('/web/users') : [], (u) => [u.name, u.role, 'settings']),
    Help: each([...tasks, ...glossary], (entry) => [entry[0], entry.at(-1), 'help']),
    Event: each(log, (e) => [e.text, `${when(e.time)} ${e.by || ''}`, `events?q=${seg(e.text)}`]),
    Manual: each(loadManual(signal).then(sectionsOf), (s) => [s.title, '', s.address]),
  };
}

export function searchAll(pages) {
  const end = new AbortController();
  const results = h('div', { class: 'results' });
  const note = h('p', { class: 'dim', role: 'status' });
  const kinds = Object.entries(sources(pages, end.signal)).map(([name, promise]) => ({ name, promise }));
  let words = [];
  const draw = () => {
    const found = kinds.map((k) => (words.length && k.entries ? k.entries : [])
      .filter(([name, detail]) => matches(`${name} ${detail}`.toLowerCase(), words)));
    fill(results, found.map((entries, i) => entries.slice(0, perKind).map(([name, detail, page]) =>
      h('a', { href: `#/${page}` }, h('span', { class: 'dim' }, kinds[i].name), h('span', {}, name), h('small', {}, detail)))));
    note.textContent = remark(kinds, words, found.flat().length, results.children.length);
  };
  for (const k of kinds) k.promise.then((entries) => { k.entries = entries; }, () => { k.failed = true; }).then(draw);
  const field = search('everything', (w) => { words = w; draw(); });
  const { body } = dialog('Search', () => [field, results, note], { kind: 'finder', onclose: () => end.abort() });
  body.addEventListener('keydown', (e) => {
    const stops = [field, ...results.children];
    const step = { ArrowDown: 1, ArrowUp: -1 }[e.key];
    if (step) stops[stops.indexOf(e.target) + step]?.focus();
    else if (e.key === 'Enter' && e.target === field) stops[1]?.click();
    else return;
    e.preventDefault();
  });
}

function remark(kinds, words, found, shown) {
  const failed = kinds.filter((k) => k.failed).map((k) => `${k.name}s`);
  if (failed.length) return `${failed.join(', ')} could not be read.`;
  if (!words.length) return 'Volumes, images, snapshots, schedules, targets, disk identifiers, hosts, nodes, events, help.';
  if (kinds.some((k) => !k.entries)) return 'Reading …';
  return found > shown ? `${found - shown} more: refine the search.` : found ? '' : 'Nothing matches.';
}
