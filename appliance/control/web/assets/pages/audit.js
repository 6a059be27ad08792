// The audit log: who called what, from where, and with which result.
import { h } from '../ui.js';
import { choice, showFeed } from './feed.js';

/** @typedef {Schema<'AuditEntry'>} Entry */

/** @type {import('./index.js').Page} */
export const page = {
  path: 'audit',
  name: 'Audit log',
  key: 'u',
  icon: 'M6 3h12v18H6zM9 8h6M9 12h6M9 16h3',
  after: 'tokens',
  minor: true,
  adminOnly: true,
  show,
};

const ways = [
  ['', 'All sources'],
  ['console', 'Console'],
  ['api', 'Remote API'],
  ['socket', 'Local socket'],
];

const results = [
  ['', 'Any result'],
  ['failed', 'Denied or failed'],
];

/** @param {Entry} e */
const succeeded = (e) => e.result === 'ok' || e.result === 'accepted';

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
function show(main, signal) {
  showFeed(main, signal, {
    path: '/audit?follow=true',
    nouns: ['entry', 'entries'],
    heads: ['Node', 'User', 'Call', 'Result'],
    cells,
    text: (e) => [e.node, e.by, e.via, e.from, e.call, e.detail, e.result].join(' '),
    filters,
  });
}

/**
 * @param {() => void} changed
 * @returns {import('./feed.js').Filter<Entry>[]}
 */
function filters(changed) {
  const way = choice('via', 'Source', ways, changed);
  const result = choice('result', 'Result', results, changed);
  return [
    { el: way, test: () => (e) => !way.value || e.via === way.value },
    { el: result, test: () => (e) => !result.value || !succeeded(e) },
  ];
}

/** @param {Entry} e */
function cells(e) {
  const who = e.by?.replace(' in the web console', '') || 'unknown';
  return [
    h('span', { class: 'node' }, e.node),
    h('span', {}, who, ' ', h('small', {}, e.via, e.from && ` from ${e.from}`)),
    h('span', { class: 'text' }, e.call, ' ', e.detail && h('small', {}, e.detail)),
    h('span', { class: 'by' }, h('span', { class: `pill ${succeeded(e) ? 'good' : 'bad'}` }, e.result)),
  ];
}
