// The setup wizard. Each screen shows live state, so it can be skipped, repeated or reloaded.
import { get, session } from '../api.js';
import { button, h, parameter } from '../ui.js';
import { destinationsPanel } from './destinations-panel.js';
import { fencingPanel } from './fencing.js';
import { membershipPanel } from './membership.js';
import { mirrorOffer } from './mirror.js';
import { askNodeName } from './node-name.js';
import { networkPanel } from './node-network.js';
import { sanPanel } from './node-san.js';

/** @type {import('./index.js').Page} */
export const page = {
  path: 'setup',
  name: 'Setup',
  key: 'w',
  icon: 'M4 7l2 2 3-4M4 17l2 2 3-4M13 7h7M13 17h7',
  after: 'settings',
  minor: true,
  adminOnly: true,
  show,
};

/** @type {{step: string, title: string, about: string, panels: (signal: AbortSignal) => unknown}[]} */
const screens = [
  {
    step: 'network',
    title: 'Network',
    about: 'Give the node fixed addresses for management, the SAN and its hosts.',
    panels: (signal) => [nameLine(signal), networkPanel(session.node, signal)],
  },
  {
    step: 'san',
    title: 'SAN',
    about: 'Allow this node’s initiator name or WWPNs on the array, then connect. Skip this step for local disks.',
    panels: (signal) => sanPanel(session.node, signal),
  },
  {
    step: 'cluster',
    title: 'Cluster',
    about: 'Create a cluster on the first node, and join it from each other node. A single node needs no cluster.',
    panels: (signal) => [membershipPanel(signal), mirrorOffer(signal)],
  },
  {
    step: 'protection',
    title: 'Fencing and backup',
    about: 'Set these once for the whole cluster. An array with persistent reservations needs no fence device.',
    panels: (signal) => [fencingPanel(signal), destinationsPanel({ signal })],
  },
];

/** @param {number} i */
const address = (i) => `#/setup?step=${screens[i].step}`;

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function show(main, signal) {
  const named = screens.findIndex((s) => s.step === parameter('step'));
  const at = Math.max(named, 0);
  const steps = screens.map(({ title }, i) =>
    h('li', {}, h('a', { href: address(i), 'aria-current': i === at ? 'step' : undefined }, title)),
  );
  const back = at > 0 && h('a', { class: 'button', href: address(at - 1) }, 'Back');
  const [href, text] = at + 1 < screens.length ? [address(at + 1), 'Next'] : ['#/volumes', 'Continue to volumes'];
  main.append(
    h(
      'div',
      { class: 'panels setup' },
      h('ol', { class: 'setup-steps', 'aria-label': 'Steps' }, steps),
      h('p', { class: 'about' }, screens[at].about),
      screens[at].panels(signal),
      h('div', { class: 'buttons' }, back, h('a', { class: 'button primary', href }, text)),
    ),
  );
}

/** @param {AbortSignal} signal */
function nameLine(signal) {
  const line = h('p', { class: 'setup-name' }, 'Node name', h('strong', {}, session.node));
  get('/cluster', { signal }).then(
    ({ id }) => id || line.append(button('Rename …', askNodeName, { key: 'rename' })),
    () => {}, // the panel below reports a node that does not answer
  );
  return line;
}
