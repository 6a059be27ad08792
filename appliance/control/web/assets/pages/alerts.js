// The channels that are told about the problems on the overview.
import { change, get, poll, seg, session } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, fill, h, problem, refill, section, table, when } from '../ui.js';
import { spaceWarning } from './access.js';
import { rootCommand } from './command.js';
import { silencesPanel } from './silences.js';

/** @typedef {Schema<'AlertChannel'>} Channel */
/** @typedef {Record<string, string>} Entered the fields of the form, by name */

/** @type {import('./index.js').Page} */
export const page = {
  path: 'alerts',
  name: 'Alerts',
  key: 'a',
  icon: 'M6 17v-6a6 6 0 0 1 12 0v6l2 2H4zM10 22h4',
  after: 'events',
  adminOnly: true,
  show,
};

/** @type {Record<string, string>} */
const typeNames = { mail: 'E-mail', webhook: 'Webhook', slack: 'Slack', teams: 'Teams' };

/** @type {Record<string, string>} */
const levelNames = { warning: 'warnings and critical problems', critical: 'critical problems' };

const tlsModes = [
  ['starttls', 'STARTTLS (port 587)'],
  ['tls', 'TLS (port 465)'],
  ['none', 'none, for a relay without login (port 25)'],
];

/** @param {string} name */
const pathOf = (name) => `/alerts/channels/${seg(name)}`;

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function show(main, signal) {
  const notes = h('div', {});
  const channels = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));
  main.append(notes, h('div', { class: 'panels' }, channels, silencesPanel(signal), explanation()));
  const load = async () => refill(channels, channelsSection(await get('/alerts/channels', { signal })));
  poll(5000, signal, load, (e) => fill(notes, e && problem(e)));
}

/** @param {Channel[]} channels */
function channelsSection(channels) {
  return section(
    'Channels',
    button('New channel …', add, { kind: 'primary', key: 'new' }),
    table(
      'Alert channels',
      ['Channel', 'Type', 'Destination', 'Alert level', 'Last alert', ''],
      channels.map(channelRow),
      'No alert channel is configured. Add a channel for e-mail, Slack, Teams or a webhook.',
    ),
  );
}

/** @param {Channel} c */
function channelRow(c) {
  const failure = c.failure && [h('span', { class: 'pill bad' }, 'Failing'), ' ', sentence(c.failure)];
  return [
    h('strong', {}, c.name),
    typeNames[c.type] ?? c.type,
    c.destination,
    levelNames[c.level] ?? c.level,
    failure || (c.sent ? when(c.sent) : 'none yet'),
    h(
      'span',
      { class: 'row-buttons' },
      button('Test …', () => test(c), { key: `test ${c.name}` }),
      button('Change …', () => edit(c), { key: `change ${c.name}` }),
      button('Remove …', () => remove(c), { kind: 'danger', key: `remove ${c.name}` }),
    ),
  ];
}

function explanation() {
  const overview = h('a', { href: '#/overview' }, 'overview');
  const body = h(
    'div',
    { class: 'prose' },
    h('p', {}, 'Channels are notified when a problem on the ', overview, ' persists, and again when it is resolved.'),
    h('p', {}, 'No alert is sent if all nodes are down. To detect this, monitor the metrics from another machine.'),
    h('p', {}, `Any node may send alerts, but a test from this page is sent only by ${session.node}.`),
    rootCommand(['lunarctl', 'alert', 'test'], 'To test all channels from another node, run as root on that node:'),
  );
  return section('How alerts are sent', null, body);
}

/** @param {Entered} v */
const isMail = (v) => v.type === 'mail';

/** @param {Channel} [old] */
function mailFields(old) {
  const now = old?.settings;
  /** @param {Entered} v */
  const encrypted = (v) => isMail(v) && v.tls !== 'none';
  const required = { required: true, shown: isMail };
  return [
    { ...required, name: 'server', label: 'Mail server', value: now?.server, hint: 'HOST, or HOST:PORT' },
    { name: 'tls', label: 'Encryption', type: 'select', options: tlsModes, value: now?.tls, shown: isMail },
    { ...required, name: 'from', label: 'Sender', value: now?.from },
    {
      ...required,
      name: 'to',
      label: 'Recipients',
      value: now?.to?.join(', '),
      hint: 'Separate addresses with commas.',
    },
    { name: 'user', label: 'User', value: now?.user, hint: 'Leave empty for no authentication', shown: encrypted },
    {
      name: 'password',
      label: 'Password',
      type: 'password',
      autocomplete: 'new-password',
      hint: now?.user ? 'Leave empty to keep the current value' : 'It is never shown again.',
      shown: (/** @type {Entered} */ v) => encrypted(v) && v.user !== '',
    },
  ];
}

/** @param {Channel} [old] */
function fieldsOf(old) {
  const hasURL = old && old.type !== 'mail';
  return [
    !old && { name: 'name', label: 'Name', required: true, hint: 'such as ops' },
    { name: 'type', label: 'Type', type: 'select', options: Object.entries(typeNames), value: old?.type },
    { name: 'level', label: 'Alert level', type: 'select', options: Object.entries(levelNames), value: old?.level },
    ...mailFields(old),
    {
      name: 'url',
      label: 'URL',
      required: !hasURL,
      hint: hasURL
        ? `Leave empty to keep the current URL at ${old.destination}`
        : 'It is a secret, and is never shown again.',
      shown: (/** @type {Entered} */ v) => !isMail(v),
    },
    { name: 'caFile', label: 'Private CA', type: 'check', value: Boolean(old?.settings?.ca) },
    {
      name: 'ca',
      label: 'CA certificate (PEM)',
      type: 'textarea',
      value: old?.settings?.ca,
      required: true,
      shown: (/** @type {Entered} */ v) => Boolean(v.caFile),
    },
  ];
}

/**
 * requestOf leaves out the fields that the form hides.
 * @param {Entered} v
 * @param {Channel} [old]
 */
function requestOf(v, old) {
  const storedCA = old?.settings?.ca;
  const ca = storedCA?.replaceAll('\r', '').trim() === v.ca ? storedCA : v.ca; // the form changes white space
  const common = { type: v.type, level: v.level, ca: v.caFile ? ca : '' };
  if (!isMail(v)) return v.url ? { ...common, url: v.url, remoteOnly: true } : { ...common, keepSecret: true };
  const to = v.to.split(/[,;]/).flatMap((address) => address.trim() || []);
  const mail = { ...common, server: v.server, tls: v.tls, from: v.from, to };
  if (v.tls === 'none' || !v.user) return mail;
  return { ...mail, user: v.user, password: v.password, keepSecret: Boolean(old?.settings?.user) && !v.password };
}

/**
 * @param {string} name
 * @param {{type: string, level: string}} request
 */
async function save(name, request) {
  /** @type {Channel} */
  const saved = await change('PUT', pathOf(name), request).catch((/** @type {import('../api.js').Refusal} */ e) => {
    if (e.reason !== 'needs-root') throw e;
    const words = ['lunarctl', 'alert', 'add', name, '--type', request.type, '--level', request.level];
    throw Object.assign(new Error(e.message), {
      detail: rootCommand(words, 'To add this channel, run as root on a node:'),
    });
  });
  return `${saved.name} sends to ${saved.destination}. Test it now.`;
}

function add() {
  ask({
    title: 'New alert channel',
    verb: 'Add',
    fields: fieldsOf(),
    preview: (v) => spaceWarning(v.password),
    act: async (v) => {
      /** @type {Channel[]} */
      const all = await get('/alerts/channels');
      if (all.some((c) => c.name === v.name)) throw new Error(`channel ${v.name} already exists`);
      return save(v.name, requestOf(v));
    },
  });
}

/** @param {Channel} c */
function edit(c) {
  ask({
    title: `Change ${c.name}`,
    verb: 'Change',
    fields: fieldsOf(c),
    preview: (v) => spaceWarning(v.password),
    act: (v) => save(c.name, requestOf(v, c)),
  });
}

/** @param {Channel} c */
function test(c) {
  ask({
    title: `Test ${c.name}`,
    verb: 'Send',
    about: `Node ${session.node} sends a test message to ${c.destination}.`,
    act: async () => {
      await change('POST', `${pathOf(c.name)}/test`);
      return `${c.name} accepted the test message`;
    },
  });
}

/** @param {Channel} c */
function remove(c) {
  ask({
    title: `Remove ${c.name}`,
    verb: 'Remove',
    danger: true,
    about: `Alerts will no longer be sent to ${c.destination}.`,
    act: async () => {
      await change('DELETE', pathOf(c.name));
      return `${c.name} is removed`;
    },
  });
}
