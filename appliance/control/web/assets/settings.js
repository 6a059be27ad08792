// One's own account, the console's users, and the configuration with which the node runs.
import { get, change, changePassword, poll, admin, session, seg } from './api.js';
import { h, fill, refill, when, facts, table, section, button, ask, newSecret, tabs, problem } from './ui.js';
import { twoFactorButton } from './pages/two-factor.js';

// theme returns the theme stored in this browser, after storing next if that is given.
export function theme(next) {
  try {
    if (next) localStorage.setItem('theme', next);
    next = localStorage.getItem('theme');
  } catch { /* without storage the choice lasts as long as the page */ }
  document.documentElement.dataset.theme = next || 'system';
  return next || 'system';
}

export function show(main, signal) {
  const users = h('div', {}, 'Reading …'), node = h('div', { class: 'panels' }, 'Reading …');
  main.append(h('div', { class: 'panels' }, account(), admin() && [users, node]));
  if (!admin()) return;
  poll(5000, signal, async () => refill(users, userPanel(await get('/web/users', { signal }))),
    (e) => { if (e) fill(users, problem(e)); });
  Promise.all(['/version', '/web', '/settings'].map((path) => get(path, { signal }))).then(
    ([version, web, settings]) => fill(node, nodePanel(version, web), configuration(settings)),
    (e) => fill(node, problem(e)));
}

const newPassword = newSecret('password', 'New password', '10 characters or more.');

function account() {
  const themes = tabs('Appearance', [['system', 'System'], ['light', 'Light'], ['dark', 'Dark']], theme);
  themes.select(theme());
  const own = () => ask({
    title: 'Change your password', verb: 'Change', about: 'Your other sessions will be signed out.',
    fields: [{ name: 'current', label: 'Current password', type: 'password', required: true,
      autocomplete: 'current-password' }, ...newPassword,
    session.totp && { name: 'code', label: 'Authentication code', required: true, autocomplete: 'one-time-code' }],
    act: async (v) => { await changePassword(v.current, v.password, v.code); return 'Your password is changed'; },
  });
  return section('Your account', !session.external && button('Change password …', own),
    facts('Signed in as', `${session.user} (${session.role})`, 'Appearance', themes.el,
      'Two-factor authentication', session.external ? null : twoFactorButton()));
}

const userPanel = (users) => section('Users', button('New user …', addUser, { key: 'new' }),
  table('Users', ['User', 'Role', 'Two-factor', 'Changed', ''], users.map((u) => [
    h('strong', {}, u.name), u.role, u.totp ? 'on' : 'off', when(u.changed), u.name === session.user ? null : [
      button('Set password …', () => setPassword(u), { key: `password ${u.name}` }),
      button('Remove …', () => removeUser(u), { kind: 'danger', key: `remove ${u.name}` })]]), 'There are no local users.'));

const addUser = () => ask({
  title: 'New user', verb: 'Add', about: 'A user can sign in at the console of every node.',
  fields: [{ name: 'name', label: 'Name', required: true },
    { name: 'role', label: 'Role', type: 'select',
      options: [['read-only', 'read-only: can view'], ['admin', 'admin: can view and change']] }, ...newPassword],
  act: async ({ name, role, password }) => {
    await change('POST', '/web/users', { name, role, password });
    return `User ${name} was created`;
  },
});

const setPassword = (u) => ask({
  title: `Password of ${u.name}`, verb: 'Set', about: 'The user’s sessions will be signed out.', fields: newPassword,
  act: async ({ password }) => {
    await change('PUT', `/web/users/${seg(u.name)}/password`, { password });
    return `${u.name} has a new password`;
  },
});

const removeUser = (u) => ask({
  title: `Remove ${u.name}`, verb: 'Remove', danger: true, about: 'The user’s sessions will be signed out.',
  act: async () => { await change('DELETE', `/web/users/${seg(u.name)}`); return `${u.name} is removed`; },
});

function nodePanel(version, { address, certificate: c }) {
  return section(`Node ${session.node}`, null, facts('Version', version.version, 'Console', address,
    'Certificate', c ? `issued by ${c.issuer}, until ${when(c.notAfter)}` : 'none: plain HTTP on loopback',
    'Fingerprint', c && h('code', {}, c.sha256)));
}

function configuration(settings) {
  const body = h('div', {});
  const draw = (all) => fill(body, table('Configuration', ['Key', 'Value', 'Default'],
    settings.filter((s) => all || s.value !== s.default)
      .map((s) => [s.key, h('code', { class: 'value' }, s.value), h('code', {}, s.default)])));
  const choice = tabs('Keys shown', [[false, 'Changed'], [true, 'All']], draw);
  choice.select(false);
  draw(false);
  return section('Configuration', choice.el, h('p', { class: 'empty' }, 'To change a key, edit ',
    h('code', {}, '/etc/lunar/lunard.toml'), ' on the node and restart lunard.'), body);
}
