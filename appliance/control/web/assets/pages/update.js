// The rolling update: the upload of a bundle, and the progress of each node.
import { admin, change, get, poll, upload } from '../api.js';
import { sentence } from '../prose.js';
import { ask, button, bytes, facts, h, refill, section, table, when } from '../ui.js';
import { askBeforeForce } from './force.js';
import { nodeLink } from './node.js';

/** @typedef {Schema<'ClusterUpdate'>} Update */

const headSize = 128 << 10; // api.UpdateHeadSize
const shownFor = 24 * 3600 * 1000; // ms after its start, for an update that has finished

/** @type {Record<string, string>} */
const stepTexts = {
  pending: 'Waiting',
  verified: 'Bundle verified',
  installing: 'Writing the inactive slot',
  installed: 'Ready to reboot',
  rebooting: 'Rebooting',
  recovering: 'Waiting for paths',
  done: 'Updated',
  removed: 'No longer a member',
};

/** @type {Record<string, string>} */
const tones = { running: 'warn', stopped: 'bad', finished: 'good' };

export function startUpdate() {
  const title = 'Update the cluster';
  ask({
    title,
    verb: 'Start update',
    about:
      'Every node verifies the signed bundle. Then the nodes install it and reboot, one at a time. ' +
      'The update stops at the first unhealthy node. After the upload you can close the browser.',
    fields: [{ name: 'file', label: 'Update bundle', type: 'file', required: true, hint: 'lunar-VERSION.lunar' }],
    act: ({ file }, form) =>
      askBeforeForce({ title, verb: 'Update anyway', form }, (force, current) => send(file, force, current)),
  });
}

/**
 * @param {File} file
 * @param {boolean} force
 * @param {import('./force.js').Form} form
 */
async function send(file, force, { signal, progress }) {
  /** @param {number} sent */
  const show = (sent) => progress(sent < file.size ? `${bytes(sent)} uploaded` : 'Verifying …', sent, file.size);
  /** @type {Update} */
  const update = await upload(`/cluster/update?force=${force}`, file.slice(0, headSize), file, signal, show);
  return `The update to ${update.version} has started`;
}

/**
 * updatePanel follows the latest update. It is hidden while there is nothing to report.
 * @param {AbortSignal} signal
 */
export function updatePanel(signal) {
  const panel = h('div', { class: 'update', hidden: true });
  poll(2000, signal, async () => {
    /** @type {Update} */
    const update = await get('/cluster/update', { signal });
    const old = Date.now() - Date.parse(update.started ?? '') > shownFor;
    panel.hidden = update.state === 'none' || (update.state === 'finished' && old);
    refill(panel, !panel.hidden && updateSection(update));
  });
  return panel;
}

/** @param {Update} update */
function updateSection({ state, version, started, reason, nodes }) {
  const buttons = [
    ['stopped', 'canceled'].includes(state) && button('Resume update …', resume, { key: 'resume update' }),
    ['running', 'stopped'].includes(state) && button('Cancel update …', cancel, { key: 'cancel update' }),
  ];
  const badge = h('span', { class: `pill ${tones[state] ?? 'none'}` }, state);
  const rows = (nodes ?? []).map((n) => [nodeLink(n.node), n.from, stepTexts[n.step] ?? n.step]);
  return section(
    `Update to ${version}`,
    admin() && buttons,
    facts(
      'State',
      badge,
      state === 'running' ? 'Waiting' : 'Cause',
      reason && sentence(reason),
      'Started',
      when(started),
    ),
    table('Update', ['Node', 'Previous version', 'Step'], rows, ''),
  );
}

function resume() {
  ask({
    title: 'Resume the update',
    verb: 'Resume update',
    about: 'A node that has rolled back installs the same bundle again.',
    act: () => change('POST', '/cluster/update/resume').then(() => 'The update continues'),
  });
}

function cancel() {
  ask({
    title: 'Cancel the update',
    verb: 'Cancel update',
    about: 'No further node is updated. A reboot that has begun continues, and updated nodes keep the new version.',
    act: () => change('POST', '/cluster/update/cancel').then(() => 'The update is canceled'),
  });
}
