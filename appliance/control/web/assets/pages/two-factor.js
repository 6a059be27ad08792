// Two-factor authentication with an authenticator app (TOTP).
import { endingSession, seg, session, totpCall } from '../api.js';
import { ask, button, h, orToast } from '../ui.js';

const fields = [
  { name: 'password', label: 'Password', type: 'password', required: true, autocomplete: 'current-password' },
  { name: 'code', label: 'Authentication code', required: true, autocomplete: 'one-time-code' },
];

async function enable() {
  const { secret } = await totpCall('GET', undefined);
  const href = `otpauth://totp/Lunar:${seg(`${session.user}@${session.node}`)}?secret=${secret}&issuer=Lunar`;
  ask({
    title: 'Turn on two-factor authentication',
    verb: 'Turn on',
    about: [
      'Add this time-based key to your authenticator app, or ',
      h('a', { href }, 'open it in an app'),
      ' on this device. Then enter the code that the app shows.',
      h('code', { class: 'totp-key' }, secret.match(/.{4}/g).join(' ')),
    ],
    fields,
    act: (values) =>
      endingSession(
        totpCall('PUT', { ...values, secret }),
        'Two-factor authentication is on. Sign in with the next code.',
      ),
  });
}

const disable = () =>
  ask({
    title: 'Turn off two-factor authentication',
    verb: 'Turn off',
    danger: true,
    fields,
    act: (values) => endingSession(totpCall('DELETE', values), 'Two-factor authentication is off. Sign in again.'),
  });

export const twoFactorButton = () =>
  session.totp ? button('Turn off …', disable) : button('Turn on …', () => orToast(enable()));

/** codeField is the part of a sign-in form that appears once the node asks for a code. */
export function codeField() {
  const id = 'session-code';
  const input = h('input', { id, name: id, inputmode: 'numeric', autocomplete: 'one-time-code' });
  const el = h('div', { class: 'field', hidden: true }, h('label', { for: id }, 'Authentication code'), input);
  /** @param {{code?: string}} refusal */
  const revealFor = (refusal) => {
    if (refusal.code !== 'totp') return;
    el.hidden = false;
    input.value = '';
    input.focus();
  };
  return { el, input, revealFor };
}
