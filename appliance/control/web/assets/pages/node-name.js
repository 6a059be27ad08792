// Renaming a new appliance.
import { change, endingSession, Lost, nodePath, oneTimeState, session, sleep } from '../api.js';
import { ask } from '../ui.js';

const restartLimit = 5 * 60 * 1000; // ms

/**
 * @param {string} value
 * @returns {import('../ui.js').Field}
 */
export const nodeNameField = (value) => ({
  name: 'node',
  label: 'Node name',
  value,
  required: true,
  pattern: '\\s*[A-Za-z0-9]([A-Za-z0-9\\-]{0,61}[A-Za-z0-9])?\\s*',
  title: 'Up to 63 letters, digits and hyphens',
  hint: 'The name is fixed once the node is in a cluster or has a volume.',
});

/**
 * renameNode returns when lunard has restarted under the new name. The restart ends the session.
 * @param {string} name
 */
export async function renameNode(name) {
  await change('PUT', `${nodePath(session.node)}/name`, { name }).catch((e) => {
    if (!(e instanceof Lost)) throw e; // the restart can cut off the response
  });
  for (const end = Date.now() + restartLimit; Date.now() < end; await sleep(1000)) {
    const state = await oneTimeState().catch(() => null);
    if (state?.node === name) return;
  }
  throw new Error(`the node has not restarted as ${name}; check the appliance’s screen`);
}

export function askNodeName() {
  ask({
    title: 'Rename this node',
    about: 'Lunar restarts, and you sign in again.',
    fields: [nodeNameField(session.node)],
    verb: 'Rename',
    act: ({ node }) =>
      node !== session.node && endingSession(renameNode(node), `The node is now ${node}. Sign in again.`),
  });
}
