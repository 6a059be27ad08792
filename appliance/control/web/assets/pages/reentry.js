// Signing in again, or confirming one's identity, above an open form, so that its input stays.
import {
  isReauthenticated,
  pausePolls,
  reauthenticate,
  resume,
  session,
  signIn,
  signInOptions,
  sleep,
} from '../api.js';
import { dialog, fill, h, problem } from '../ui.js';
import { codeField } from './two-factor.js';

const lookEvery = 2000; // ms, for a sign-in in another tab

/**
 * @typedef {object} Prompt
 * @property {string} about
 * @property {string} verb
 * @property {string} cancel
 * @property {string} query for the provider's link
 * @property {boolean} withCode the code is asked for from the start
 * @property {(password: string, code: string) => Promise<void>} send
 */

/**
 * signInAgain asks the user whose session has ended to sign in. It reports whether the same user has.
 * @param {string} user
 * @returns {Promise<boolean>}
 */
export function signInAgain(user) {
  const end = new AbortController();
  pausePolls(end.signal);
  /** @type {Prompt} */
  const prompt = {
    about: 'Your form keeps what you have entered. Nothing is sent until you submit it again.',
    verb: 'Sign in',
    cancel: 'Discard the form',
    query: '',
    withCode: false,
    send: (password, code) => signIn(user, password, code),
  };
  return new Promise((resolve) => {
    const onclose = () => {
      end.abort();
      resolve(session.user === user);
    };
    const form = (/** @type {() => void} */ done) => signInForm(user, prompt, done);
    const { close } = dialog('The session has ended', form, { kind: 'reentry', onclose });
    awaitOtherTab(end.signal, resume).then(close);
  });
}

/**
 * confirmIdentity asks for the password and the second factor again. It reports whether the node has accepted them.
 * @returns {Promise<boolean>}
 */
export function confirmIdentity() {
  const end = new AbortController();
  let confirmed = false;
  /** @type {Prompt} */
  const prompt = {
    about: 'This action changes who has access. You will not be asked again for 5 minutes.',
    verb: 'Confirm',
    cancel: 'Do not confirm',
    query: '?reauthenticate',
    withCode: session.totp,
    send: async (password, code) => {
      await reauthenticate(password, code);
      confirmed = true;
    },
  };
  return new Promise((resolve) => {
    const onclose = () => {
      end.abort();
      resolve(confirmed);
    };
    const { close } = dialog('Confirm your identity', (done) => signInForm(session.user, prompt, done), { onclose });
    if (!session.user.startsWith('oidc:')) return;
    awaitOtherTab(end.signal, isReauthenticated).then(() => {
      confirmed = !end.signal.aborted;
      close();
    });
  });
}

/**
 * @param {AbortSignal} signal
 * @param {() => Promise<boolean>} succeeded
 */
async function awaitOtherTab(signal, succeeded) {
  do await sleep(lookEvery, signal);
  while (!signal.aborted && !(await succeeded().catch(() => false)));
}

/**
 * @param {string} user
 * @param {Prompt} prompt
 * @param {() => void} close
 */
function signInForm(user, prompt, close) {
  const byProvider = user.startsWith('oidc:');
  const problems = h('div', { 'aria-live': 'assertive' });
  const id = 'session-password';
  const password = h('input', { id, name: id, type: 'password', autocomplete: 'current-password', required: true });
  const code = codeField();
  code.el.hidden = !prompt.withCode;
  const go = h('button', { type: 'submit', class: 'button primary' }, prompt.verb);
  const buttons = h(
    'div',
    { class: 'buttons' },
    h('button', { type: 'button', class: 'button', onclick: close }, prompt.cancel),
    !byProvider && go,
  );
  const offerProvider = (/** @type {{url: string}} */ { url }) =>
    buttons.append(
      h('a', { class: 'button primary', href: url + prompt.query, target: '_blank' }, `${prompt.verb} in a new tab`),
    );
  if (byProvider) signInOptions().then(offerProvider, (e) => fill(problems, problem(e)));
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    go.disabled = true;
    await prompt.send(password.value, code.input.value).then(close, (e) => {
      fill(problems, problem(e));
      code.revealFor(e);
    });
    go.disabled = false;
  };
  return h(
    'form',
    { onsubmit },
    h('p', { class: 'about' }, prompt.about),
    !byProvider && h('div', { class: 'field' }, h('label', { for: id }, `Password of ${user}`), password),
    code.el,
    problems,
    buttons,
  );
}
