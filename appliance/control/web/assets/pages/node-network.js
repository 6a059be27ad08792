// A node's links and network settings. Edits collect in a draft, which is applied as one change and then confirmed.
import { admin, change, get, nodePath, poll, seg, session } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, facts, h, orToast, problem, refill, section, table, toast, when } from '../ui.js';
import { askBeforeForce } from './force.js';
import { editInterface, editServers, summary } from './node-network-forms.js';

/** @typedef {Schema<'NetworkSettings'>} Settings */

/**
 * networkPanel returns a section that keeps itself up to date until signal aborts.
 * @param {string} node
 * @param {AbortSignal} signal
 */
export function networkPanel(node, signal) {
  const panel = new NetworkPanel(node);
  const failure = h('div', { class: 'network-part' });
  const load = async () => panel.update(await get(panel.path, { signal }));
  poll(2000, signal, load, (e) => refill(failure, e && problem(e)));
  const ticker = setInterval(() => panel.drawCountdown(), 1000); // it continues while the node is unreachable
  signal.addEventListener('abort', () => clearInterval(ticker));
  return section('Network', null, failure, panel.body);
}

class NetworkPanel {
  /** @type {Schema<'NodeNetwork'>} */
  state = { settings: {}, links: [] };
  /** @type {{settings: Settings, revision?: string} | null} */
  draft = null;
  /** @type {Settings | null} what this page applied last, to be corrected after a rollback */
  attempt = null;
  deadline = 0;
  countdown = h('span', { 'aria-live': 'off' });
  body = h('div', {}, h('p', { class: 'empty' }, 'Reading …'));

  /** @param {string} node */
  constructor(node) {
    this.node = node;
    this.path = `${nodePath(node)}/network`;
  }

  get settings() {
    return (!this.state.pending && this.draft?.settings) || this.state.settings;
  }

  get editable() {
    return admin() && !this.state.readOnly && !this.state.pending;
  }

  /** @param {Schema<'NodeNetwork'>} state */
  update(state) {
    this.state = state;
    this.deadline = performance.now() + (state.pending?.secondsLeft ?? 0) * 1000;
    this.draw();
  }

  /** editor returns what a form needs to change the draft. */
  editor() {
    const { revision } = this.draft ?? this.state;
    const save = (/** @type {Settings} */ settings) => {
      this.draft = { settings, revision };
      this.draw();
    };
    return { settings: this.settings, links: this.state.links ?? [], save };
  }

  draw() {
    const { interfaces, dns, search, ntp } = this.settings;
    const names = new Set([...(this.state.links ?? []), ...(interfaces ?? [])].map((i) => i.name));
    const heads = ['Interface', 'Link', 'MAC address', 'MTU', 'Addresses', 'Settings', ''];
    const rows = [...names].map((name) => this.row(name));
    const list = (/** @type {string[] | null | undefined} */ items) => items?.join(', ') || 'Automatic';
    this.drawCountdown();
    refill(
      this.body,
      h('div', { class: 'network-part' }, this.notices()),
      table('Network interfaces', heads, rows, 'The node has no network interface.'),
      !this.state.readOnly && facts('DNS', list(dns), 'Search domains', search?.join(', '), 'NTP', list(ntp)),
      this.editable &&
        h(
          'div',
          { class: 'buttons network-part' },
          button('Add bond', () => editInterface(this.editor(), 'bond'), { key: 'add-bond' }),
          button('Add VLAN', () => editInterface(this.editor(), 'vlan'), { key: 'add-vlan' }),
          button('DNS and NTP', () => editServers(this.editor()), { key: 'servers' }),
        ),
    );
  }

  drawCountdown() {
    const left = Math.ceil((this.deadline - performance.now()) / 1000);
    this.countdown.textContent =
      left > 0
        ? `It rolls back in ${left} s unless you keep it.`
        : 'The time is up. Unless the change was confirmed elsewhere, the node is returning to its previous settings.';
  }

  /** @param {string} name */
  row(name) {
    const link = this.state.links?.find((l) => l.name === name);
    const all = this.settings.interfaces ?? [];
    const own = all.find((i) => i.name === name);
    const bond = all.find((i) => i.bond?.members?.includes(name));
    const kind = (own?.bond && 'bond') || (own?.vlan && 'vlan') || 'ethernet';
    const remove = () => this.editor().save({ ...this.settings, interfaces: all.filter((i) => i !== own) });
    const configurable = this.editable && !bond && (own || link?.kind === 'ethernet');
    return [
      h('strong', {}, name),
      link ? linkState(link) : 'Not present',
      link?.mac,
      link?.mtu,
      link?.addresses?.map((a) => h('div', {}, a)),
      (bond && `Member of ${bond.name}`) || (own && summary(own)) || '–',
      configurable &&
        h(
          'span',
          { class: 'buttons' },
          button('Edit', () => editInterface(this.editor(), kind, name), { key: `edit.${name}` }),
          (kind !== 'ethernet' || !link) && button('Remove', remove, { key: `remove.${name}` }),
        ),
    ];
  }

  notices() {
    const { readOnly, pending, rolledBack, problem: fault } = this.state;
    const { attempt, draft } = this;
    const discard = () => {
      this.draft = null;
      this.draw();
    };
    return [
      readOnly && h('p', { class: 'about' }, sentence(readOnly)),
      fault && problem({ message: fault }),
      pending && this.pendingNotice(pending),
      rolledBack &&
        !draft &&
        notice(
          `The last change was rolled back at ${when(rolledBack.time)}: ${rolledBack.reason}.`,
          attempt && button('Edit it again', () => this.editor().save(attempt), { key: 'again' }),
        ),
      draft &&
        !pending &&
        notice(
          'Your changes are not applied yet.',
          button('Apply changes', () => this.apply(draft), { kind: 'primary', key: 'apply' }),
          button('Discard', discard, { key: 'discard' }),
        ),
    ];
  }

  /** @param {Schema<'PendingNetworkChange'>} pending */
  pendingNotice({ id, applied }) {
    const end = (/** @type {string} */ method, /** @type {string} */ done) => () =>
      orToast(change(method, `${this.path}/changes/${seg(id)}`).then(() => toast(done)));
    const keep = end('PUT', 'The network change is confirmed');
    return notice(
      [
        h('strong', {}, applied ? 'A network change is waiting for confirmation.' : 'Applying a network change.'),
        ' ',
        this.countdown,
        this.node === session.node && otherAddresses(this.state.settings),
      ],
      admin() && button('Keep changes', keep, { kind: 'primary', key: 'keep', disabled: !applied }),
      admin() && button('Roll back', end('DELETE', 'Restoring the previous settings'), { key: 'roll-back' }),
    );
  }

  /** @param {{settings: Settings, revision?: string}} draft */
  apply(draft) {
    const title = `Change the network of ${this.node}`;
    ask({
      title,
      verb: 'Apply',
      about: 'The node returns to its current settings unless you confirm the change in time.',
      fields: [{ name: 'seconds', label: 'Seconds to confirm', type: 'number', value: 120, required: true }],
      act: ({ seconds }, form) =>
        askBeforeForce({ title, verb: 'Apply anyway', form }, async (force) => {
          const state = await change('PUT', this.path, { ...draft, seconds: Number(seconds), force });
          this.attempt = draft.settings;
          this.draft = null;
          this.update(state);
          return state.pending ? undefined : 'The node already has these settings';
        }),
    });
  }
}

/** @type {(text: unknown, ...buttons: unknown[]) => HTMLElement} */
const notice = (text, ...buttons) =>
  h('div', { class: 'notice' }, h('div', {}, text), h('div', { class: 'buttons' }, buttons));

/** @param {Schema<'NetworkLink'>} link */
function linkState({ carrier, speed, memberState, memberOf }) {
  const details = [
    speed && (speed < 1000 ? `${speed} Mbit/s` : `${speed / 1000} Gbit/s`),
    memberOf && `${memberState ?? 'port'} in ${memberOf}`,
  ];
  const state = h('span', { class: `pill ${carrier ? 'good' : 'none'}` }, carrier ? 'Up' : 'No carrier');
  return [state, ' ', details.filter(Boolean).join(', ')];
}

/**
 * otherAddresses links to this page at the node's static addresses. The session's cookie is valid for one address.
 * @param {Settings} settings
 */
function otherAddresses({ interfaces }) {
  const addresses = (interfaces ?? []).flatMap((i) => i.addresses ?? []).map((a) => a.split('/')[0]);
  const hosts = addresses.map((a) => (a.includes(':') ? `[${a}]` : a));
  const lead = 'If this page loses its connection, reload it: a new address renews the node’s certificate.';
  if (hosts.includes(location.hostname)) return h('p', {}, lead);
  const links = hosts.map((host) => {
    const url = new URL(location.href);
    url.hostname = host;
    return [h('a', { href: url.href, target: '_blank', rel: 'noopener' }, url.host), ' or at '];
  });
  return h('p', {}, lead, ' If that fails, sign in and confirm at ', links, 'the address on the machine’s screen.');
}
