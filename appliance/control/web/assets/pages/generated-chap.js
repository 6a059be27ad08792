// The CHAP secret of a mapped backup or of a replica's test.
import { dialog, h } from '../ui.js';

/** @typedef {{user: string, secret: string}} Credentials */

/**
 * generateCHAP returns random credentials. Windows takes no secret longer than 16 characters.
 * @returns {Credentials}
 */
export function generateCHAP() {
  const alphabet = 'ABCDEFGHIJKLMNOPQRSTUVWXYZ234567';
  const secret = Array.from(crypto.getRandomValues(new Uint8Array(16)), (n) => alphabet[n % alphabet.length]);
  return { user: 'lunar', secret: secret.join('') };
}

/**
 * showLogin shows the credentials and the commands that use them.
 * @param {string} message
 * @param {string} target
 * @param {Credentials} chap
 * @param {string[]} [warnings]
 */
export function showLogin(message, target, chap, warnings) {
  const node = `iscsiadm -m node -T ${target}`;
  const commands = [
    `${node} -o update -n node.session.auth.authmethod -v CHAP \\`,
    `  -n node.session.auth.username -v ${chap.user} -n node.session.auth.password -v ${chap.secret}`,
    `${node} --login`,
  ];
  dialog('Log in with CHAP', () => [
    h('p', { class: 'about' }, `${message}.`),
    (warnings ?? []).map((text) => h('p', { class: 'notice' }, text)),
    h('p', {}, `The user is ${chap.user} and the secret is ${chap.secret}. The secret is shown only once.`),
    h('p', {}, 'On Linux, after discovery:'),
    h('pre', {}, commands.join('\n')),
  ]);
}
