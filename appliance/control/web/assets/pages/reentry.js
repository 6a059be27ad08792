// Signing in again above an open form, so that its input stays.
import { pausePolls, resume, session, signIn, signInOptions, sleep } from '../api.js';
import { dialog, fill, h, problem } from '../ui.js';
import { codeField } from './two-factor.js';

const lookEvery = 2000; // ms, for a sign-in in another tab

/**
 * signInAgain asks the user whose session has ended to sign in. It reports whether the same user has.
 * @param {string} user
 * @returns {Promise<boolean>}
 */
export function signInAgain(user) {
  const end = new AbortController();
  pausePolls(end.signal);
  return new Promise((resolve) => {
    const onclose = () => {
      end.abort();
      resolve(session.user === user);
    };
    const { close } = dialog('The session has ended', (done) => signInForm(user, done), { kind: 'reentry', onclose });
    awaitOtherTab(end.signal).then(close);
  });
}

/** @param {AbortSignal} signal */
async function awaitOtherTab(signal) {
  do await sleep(lookEvery, signal);
  while (!signal.aborted && !(await resume().catch(() => false)));
}

/**
 * @param {string} user
 * @param {() => void} close
 */
function signInForm(user, close) {
  const byProvider = user.startsWith('oidc:');
  const problems = h('div', { 'aria-live': 'assertive' });
  const id = 'session-password';
  const password = h('input', { id, name: id, type: 'password', autocomplete: 'current-password', required: true });
  const code = codeField();
  const go = h('button', { type: 'submit', class: 'button primary' }, 'Sign in');
  const buttons = h(
    'div',
    { class: 'buttons' },
    h('button', { type: 'button', class: 'button', onclick: close }, 'Discard the form'),
    !byProvider && go,
  );
  const offerProvider = (/** @type {{url: string}} */ { url }) =>
    buttons.append(h('a', { class: 'button primary', href: url, target: '_blank' }, 'Sign in in a new tab'));
  if (byProvider) signInOptions().then(offerProvider, (e) => fill(problems, problem(e)));
  const onsubmit = async (/** @type {Event} */ event) => {
    event.preventDefault();
    go.disabled = true;
    await signIn(user, password.value, code.input.value).then(close, (e) => {
      fill(problems, problem(e));
      code.revealFor(e);
    });
    go.disabled = false;
  };
  return h(
    'form',
    { onsubmit },
    h('p', { class: 'about' }, 'Your form keeps what you have entered. Nothing is sent until you submit it again.'),
    !byProvider && h('div', { class: 'field' }, h('label', { for: id }, `Password of ${user}`), password),
    code.el,
    problems,
    buttons,
  );
}
