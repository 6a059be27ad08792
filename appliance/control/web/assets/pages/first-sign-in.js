// Creating or resetting an administrator with the one-time password from the appliance's screen.
import { oneTimeState, redeemOneTime, signIn } from '../api.js';
import { ask, newSecret } from '../ui.js';
import { nodeNameField, renameNode } from './node-name.js';

/** @typedef {{oneTime: string, account: string, secret: string, node?: string}} Entered */

/**
 * offerOneTime opens the form: always if the user has asked for it, and otherwise only on a new appliance.
 * @param {() => void} begin opens the console
 * @param {boolean} asked
 */
export async function offerOneTime(begin, asked) {
  const { node, first } = await oneTimeState();
  if (!(first || asked) || document.querySelector('dialog')) return;
  ask({
    title: first ? 'Welcome to Lunar' : 'Create or reset an administrator',
    about: first
      ? 'Create the first administrator. Compare this page’s certificate with the fingerprint on the appliance’s screen first.'
      : 'Issue a one-time password in the menu of the appliance’s screen, or with lunarctl on this node.',
    fields: [
      { name: 'oneTime', label: 'One-time password', required: true, hint: 'As shown on the appliance’s screen.' },
      { name: 'account', label: 'Administrator name', value: 'admin', required: true, autocomplete: 'username' },
      ...newSecret('secret', 'New password', 'At least 10 characters.'),
      first && nodeNameField(node),
    ],
    verb: 'Continue',
    act: async (/** @type {Entered} */ entered, { progress }) => {
      await redeemOneTime(entered.oneTime, entered.account, entered.secret);
      await signIn(entered.account, entered.secret);
      let failure = '';
      if (entered.node && entered.node !== node) {
        progress('Restarting under the new name …');
        await renameNode(entered.node).catch((e) => {
          failure = `The node was not renamed: ${e.message}`;
        });
        await signIn(entered.account, entered.secret);
      }
      if (first) history.replaceState(null, '', '#/setup');
      begin();
      return failure;
    },
  });
}
