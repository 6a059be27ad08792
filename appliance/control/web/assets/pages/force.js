// Asking before a call is forced. As with lunarctl, the node's refusal comes first and says what would be lost.
import { Refusal } from '../api.js';
import { sentence } from '../prose.js';
import { ask, h } from '../ui.js';

/**
 * @typedef {object} Form what `ask` passes to its action
 * @property {AbortSignal} signal
 * @property {(text: string, done?: number, total?: number) => void} progress
 */

/**
 * @typedef {object} Question
 * @property {string} title
 * @property {string} verb of the button that forces, such as "Unmap anyway"
 * @property {Form} form the one that the user has just sent
 * @property {string} [flag] that overrides the refusal, if not --force; the reason for --FLAG is needs-FLAG
 * @property {string} [loss] stands for a hint of the node that names other flags too
 * @property {string} [confirm] a name that has to be typed
 * @property {string} [unconfirmed] says what was left undone if another is typed
 */

// A command in backquotes, or the flag with the word that recommends it.
const commandOrFlag = (/** @type {string} */ flag) => new RegExp(`\`[^\`]*\`|(give |use |add )?${flag}`, 'g');

/**
 * askBeforeForce runs an attempt without force. If the node refuses for lack of force, a dialog shows the
 * refusal and offers to run it again. It returns the message of a first attempt that succeeds.
 * @param {Question} question
 * @param {(force: boolean, form: Form) => Promise<string | undefined>} attempt
 */
export async function askBeforeForce(question, attempt) {
  try {
    return await attempt(false, question.form);
  } catch (e) {
    const forcible = e instanceof Refusal && e.reason === `needs-${(question.flag ?? '--force').slice(2)}`;
    if (!forcible || question.form.signal.aborted) throw e;
    offerForce(question, e, attempt);
    return undefined;
  }
}

/**
 * askBeforeTakeOver is askBeforeForce for a disk that has another owner, or that was not unmounted.
 * @param {string} disk
 * @param {Form} form
 * @param {(takeOver: boolean, form: Form) => Promise<string | undefined>} attempt
 */
export function askBeforeTakeOver(disk, form, attempt) {
  const loss = 'if another machine still uses this disk, its data is destroyed';
  const question = { title: `Take over ${disk}`, verb: 'Take over', flag: '--take-over', form, loss };
  return askBeforeForce({ ...question, confirm: disk, unconfirmed: 'nothing was added' }, attempt);
}

/**
 * @param {Question} question
 * @param {Refusal} refusal
 * @param {(force: boolean, form: Form) => Promise<string | undefined>} attempt
 */
function offerForce(question, refusal, attempt) {
  const { title, verb, loss, confirm, flag = '--force', unconfirmed = 'nothing was changed' } = question;
  const hint = String(refusal.hint).replace(commandOrFlag(flag), (found, give) =>
    found.includes(flag) ? `${give ? 'choose ' : ''}“${verb}”` : found,
  );
  ask({
    title,
    verb,
    danger: true,
    about: h('span', { class: 'refusal' }, h('strong', {}, sentence(refusal.message)), ' ', sentence(loss ?? hint)),
    fields: [confirm && { name: 'confirm', label: `Type ${confirm} to confirm`, required: true }],
    act: (/** @type {{confirm?: string}} */ typed, /** @type {Form} */ form) => {
      if (typed.confirm !== confirm) throw new Error(`the entry does not match ${confirm}; ${unconfirmed}`);
      return attempt(true, form);
    },
  });
}
