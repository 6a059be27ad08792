// Targets, their LUNs, and who is logged in.
import { get, change, poll, admin, targetPath } from './api.js';
import { h, fill, refill, pill, bytes, when, count, facts, table, button, ask, dialog, problem, plural, tabs, tallyOf, parameter } from './ui.js';
import { allow, disallow, setCHAP, removeCHAP } from './access.js';
import { List, search, matches } from './list.js';

export function show(main, signal) {
  let targets = null, sessions = [], words = [], wanted = parameter('open');
  const notes = h('div', {});
  const tally = h('span', { class: 'tally', role: 'status' });
  const again = () => load().catch((e) => fill(notes, problem(e)));
  const open = (name) => details(name, () => targets.find((t) => t.name === name), signal, again);
  const views = {
    luns: { name: 'LUNs', noun: 'LUN', rows: () => targets.flatMap((t) => t.luns.map((l) => ({ t, l, lower: `${t.name} ${l.image} ${l.naa} ${l.state}`.toLowerCase() }))),
      list: new List({ label: 'LUNs', key: (r) => `${r.t.name} ${r.l.number}`, open: (r) => open(r.t.name), empty: () => 'No LUN.', columns: [
        { name: 'Image', class: 'grow', cell: (r) => h('strong', {}, r.l.image) }, { name: 'Target', class: 'mapped', cell: (r) => r.t.name }, { name: 'LUN', class: 'num', cell: (r) => `LUN ${r.l.number}` },
        { name: 'Size', class: 'num', cell: (r) => bytes(r.l.size) }, { name: 'State', class: 'state', cell: (r) => pill(r.l.state, r.l.reason) }] }) },
    targets: { name: 'Targets', noun: 'target', rows: () => targets.map((t) => ({ ...t, lower: `${t.name} ${(t.allow || []).join(' ')} ${t.luns.map((l) => l.image).join(' ')}`.toLowerCase() })),
      list: new List({ label: 'targets', key: (t) => t.name, open: (t) => open(t.name), empty: () => 'No target.', columns: [
        { name: 'Target', class: 'grow', cell: (t) => h('strong', {}, t.name) }, { name: 'LUNs', class: 'num', cell: (t) => plural(t.luns.length, 'LUN') }, { name: 'Sessions', class: 'num', cell: (t) => plural(t.sessions, 'session') },
        { name: 'Who may log in', class: 'mapped', cell: (t) => (t.restricted ? plural((t.allow || []).length, 'initiator') : 'everyone') + (t.chap ? ', CHAP' : '') }] }) },
    sessions: { name: 'Sessions', noun: 'session', rows: () => sessions.map((s) => ({ ...s, lower: `${s.initiator} ${s.target} ${s.remote} ${s.node}`.toLowerCase() })),
      list: new List({ label: 'sessions', key: (s) => `${s.node} ${s.tsih} ${s.isid}`, empty: () => 'Nobody is logged in.', columns: [
        { name: 'Initiator', class: 'grow', cell: (s) => h('strong', {}, s.initiator) }, { name: 'Target', class: 'mapped', cell: (s) => s.target || 'discovery' }, { name: 'Node', class: 'num', cell: (s) => s.node },
        { name: 'Since', class: 'time', cell: (s) => when(s.since) }, { name: 'Read / written', class: 'used', cell: (s) => `${bytes(s.read)} / ${bytes(s.written)}` }, { name: 'Commands', class: 'num', cell: (s) => count(s.commands) }] }) },
  };
  signal.addEventListener('abort', () => Object.values(views).forEach((v) => v.list.end()));
  let view = views[parameter('view')] ?? views.targets;
  const choice = tabs('What to list', [views.targets, views.luns, views.sessions].map((v) => [v, v.name]), (v) => { view = v; draw(); });
  choice.select(view);
  const place = h('div', { class: 'place' });
  const draw = () => {
    if (place.firstChild !== view.list.el) place.replaceChildren(view.list.el);
    if (targets === null) return;
    const rows = view.rows();
    const seen = rows.filter((r) => matches(r.lower, words));
    tally.textContent = tallyOf(seen.length, rows.length, view.noun);
    view.list.show(seen);
  };
  const load = async () => {
    const [ts, ss] = await Promise.all([get('/targets', { signal }), get('/sessions', { signal })]);
    targets = ts;
    sessions = ss.sessions || [];
    fill(notes, ss.silent?.length ? h('p', { class: 'notice' }, `The sessions of ${ss.silent.join(', ')} are missing: no answer.`) : null);
    draw();
    if (targets.some((t) => t.name === wanted)) open(wanted);
    wanted = '';
  };
  main.append(notes, h('div', { class: 'tools' }, choice.el, search('targets, images, initiators', (w) => { words = w; draw(); }), tally, h('span', { class: 'space' }),
    h('a', { class: 'button', href: '#/events?view=refused' }, 'Refused logins'),
    admin() ? button('New target …', () => create(again), { kind: 'primary', key: 'new' }) : null), place);
  draw();
  poll(3000, signal, load, (e) => { if (e) fill(notes, problem(e)); });
}

const create = (again) => ask({ title: 'New target', verb: 'Create', about: 'A target offers images as LUNs. Until initiators are named or CHAP is set, everyone who reaches the portals may log in.',
  fields: [{ name: 'name', label: 'iSCSI name', required: true, hint: 'such as iqn.2026-01.example:vms' }], act: async ({ name }) => { await change('POST', '/targets', { name }); again(); return `${name} is offered`; } });

function details(name, find, signal, again) {
  const end = new AbortController();
  signal.addEventListener('abort', () => end.abort());
  dialog(name, (close, body) => {
    const done = () => { again(); };
    let shown = null;
    const look = () => {
      const t = find();
      if (!t) { close(); return; }
      if (t === shown) return;
      shown = t;
      refill(body, facts('Who may log in', t.restricted ? (t.allow || []).join(', ') || 'nobody' : 'everyone', 'CHAP', t.chap ? `user ${t.chap.user}${t.chap.mutualUser ? `, mutual as ${t.chap.mutualUser}` : ''}` : 'no', 'Sessions', String(t.sessions), 'Why not now', t.reason, 'Created', when(t.created)),
        admin() ? h('div', { class: 'buttons' }, button('Map image …', () => map(t, done), { kind: 'primary', key: 'map' }), button('Allow initiator …', () => allow(t), { key: 'allow' }),
          t.allow?.length ? button('Remove initiator …', () => disallow(t), { key: 'disallow' }) : null,
          button('Set CHAP …', () => setCHAP(t), { key: 'chap' }), t.chap && button('Remove CHAP …', () => removeCHAP(t), { key: 'no chap' }),
          button('Delete …', () => remove(t, () => { again(); close(); }), { kind: 'danger', key: 'delete' })) : null,
        table('LUNs', ['LUN', 'Image', 'Size', 'State', 'Identity', ''], t.luns.map((l) => [String(l.number), l.image + (l.readOnly ? ' (read-only)' : ''), bytes(l.size), pill(l.state, l.reason), h('code', {}, `naa.${l.naa}`),
          admin() ? button('Unmap …', () => unmap(t, l, done), { key: `unmap ${l.number}` }) : '']), 'No LUN is mapped.'));
    };
    poll(250, end.signal, async () => look());
    return null;
  }, { wide: true, onclose: () => end.abort() });
}

async function map(t, done) {
  let images = [];
  try { images = (await get('/images')).map((i) => `${i.volume}/${i.path}`); } catch { /* then the name is typed */ }
  return ask({ title: `Map an image in ${t.name}`, verb: 'Map', fields: [{ name: 'image', label: 'Image', options: images, required: true, hint: 'VOLUME/PATH, or VOLUME/PATH@SNAPSHOT' }, { name: 'lun', label: 'LUN', pattern: '[0-9]*', hint: 'empty: Lunar picks one' }],
    act: async (v) => { const l = await change('POST', `${targetPath(t.name)}/luns`, { image: v.image, lun: v.lun === '' ? null : Number(v.lun) }); done(); return `${v.image} is LUN ${l.number}`; } });
}

const unmap = (t, l, done) => ask({ title: `Unmap LUN ${l.number}`, verb: 'Unmap', danger: true, about: `${l.image} stays; initiators of ${t.name} lose the disk at once.`,
  act: async () => { await change('DELETE', `${targetPath(t.name)}/luns/${l.number}?force=true`); done(); return `LUN ${l.number} is unmapped`; } });
const remove = (t, gone) => ask({ title: `Delete ${t.name}`, verb: 'Delete', danger: true, about: 'Its images stay.', fields: [{ name: 'force', type: 'check', label: 'Also with LUNs mapped or initiators logged in' }],
  act: async ({ force }) => { await change('DELETE', `${targetPath(t.name)}?force=${force}`); gone(); return `${t.name} is deleted`; } });
