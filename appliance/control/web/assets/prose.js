// Adapts the node's messages, which are written for a terminal, to a page.
import { h } from './dom.js';

// causes explains the reasons for a volume's state, by name. It is fetched at sign-in.
export const causes = new Map();

// Commands that only show something, and the page that shows the same.
const pageOf = [
  [/^lunarctl volume (show|list)|^lunarctl backup list|^lsblk/, 'volumes', 'Volumes'],
  [/^lunarctl image (show|list)/, 'images', 'Images'],
  [/^lunarctl snapshot list/, 'snapshots', 'Snapshots'],
  [/^lunarctl schedule (show|list)/, 'protection', 'Protection'],
  [/^lunarctl host (show|list)/, 'targets?view=hosts', 'Targets'],
  [/^lunarctl (target|session) (show|list)/, 'targets', 'Targets'],
  [/^lunarctl (cluster status|(node|network) (show|list)|trace heartbeat)/, 'map', 'Cluster'],
  [/^lunarctl (replica|site) (show|list)/, 'replication', 'Replication'],
  [/^lunarctl alert list/, 'alerts', 'Alerts'],
  [/^lunarctl token list/, 'tokens', 'Tokens'],
  [/^lunarctl log --audit/, 'audit', 'Audit log'],
  [/^lunarctl log/, 'events', 'Events'],
];

function command(text, first) {
  const page = document.querySelector('nav') && pageOf.find(([pattern]) => pattern.test(text));
  if (!page) return h('code', {}, text);
  return [first ? 'The ' : 'the ', h('a', { href: `#/${page[1]}` }, page[2]), ' page'];
}

// explained replaces the names of reasons, such as NoDiskConnectivity, by what they mean.
// An event that ends with the same explanation loses that end.
export function explained(text) {
  for (const [name, { What }] of causes) {
    const alsoAWord = !/.[A-Z]/.test(name); // Backup may be a volume's name
    if (!alsoAWord && text.includes(name)) text = text.replace(`; ${What}`, '').replaceAll(name, What);
  }
  return text;
}

// prose shows commands between backquotes, or from a colon to the end of its clause, as links or as code.
export function prose(text) {
  const parts = text.replace(/(^|: )(lunarctl [^`;]*)(?=;|$)/g, '$1`$2`').split('`');
  return parts.map((part, i) => (i % 2 ? command(part, i === 1 && !parts[0]) : explained(part)));
}

// sentence is prose with a capital and a full stop, unless a name or a command stands there.
export function sentence(text) {
  if (/^(?!lunar)[a-z]+[ ,]/.test(text)) text = text[0].toUpperCase() + text.slice(1);
  return [prose(text), /[.!?]$|(^|: )lunarctl [^`;]*$/.test(text) ? '' : '.'];
}

// reason says in words why a volume is in its state. of is a volume, its row for a node, or an event.
export function reason(of, volume, { advice } = {}) {
  if (!of.causes?.length) return of.reason ? sentence(of.reason) : null;
  const all = of.causes.flatMap((c) => [c.What, advice && c.Advice.replaceAll('VOLUME', volume)]);
  return [...all, of.alarms?.join('; ')].filter(Boolean).map((t) => [sentence(t), ' ']);
}
