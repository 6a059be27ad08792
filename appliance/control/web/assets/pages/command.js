// A command to copy, for what only root may do on a node.
import { button, h, toast } from '../ui.js';

/**
 * quote returns a word as a POSIX shell reads it back.
 * @param {string} word
 */
export function quote(word) {
  return /^[A-Za-z0-9_@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * commandLine joins words to a command. It skips those that are false, null or undefined.
 * @param {(string | false | null | undefined)[]} words
 */
export function commandLine(words) {
  return words.flatMap((word) => (typeof word === 'string' ? [quote(word)] : [])).join(' ');
}

/**
 * copyable shows a text beside a button that copies it.
 * @param {string} text
 */
export function copyable(text) {
  const code = h('code', {}, text);
  const copy = async () => {
    try {
      await navigator.clipboard.writeText(text);
      toast('Copied');
    } catch {
      getSelection()?.selectAllChildren(code);
      toast('The browser blocked clipboard access. The text is selected for you to copy.');
    }
  };
  return h('div', { class: 'copyable' }, code, button('Copy', copy, { key: `copy ${text}` }));
}

/**
 * rootCommand shows a command, and says where to run it.
 * @param {(string | false | null | undefined)[]} words
 * @param {string} [where]
 */
export function rootCommand(words, where = 'As root on a node:') {
  return h('div', { class: 'command' }, h('small', {}, where), copyable(commandLine(words)));
}
