// The cluster's log, as it is written.
import { admin } from '../api.js';
import { prose, reason, sentence } from '../prose.js';
import { button, dialog, facts, h, when } from '../ui.js';
import { allow } from './access.js';
import { choice, showFeed } from './feed.js';

/** @typedef {Schema<'Event'>} LogEvent */

const views = [
  ['', 'All kinds'],
  ['changes', 'Changes by users'],
  ['refused', 'Refused logins'],
];

const severities = [
  ['', 'Any severity'],
  ['warning', 'Warning or error'],
  ['error', 'Errors'],
];

// The advice at the end of an event about an unlisted initiator. A button takes its place.
const allowCommand = /[;:][^;:]*: `?lunarctl target allow \S+ [^\s"`]+`?$/;

/** @param {LogEvent} e */
const textOf = (e) => e.text.replace(allowCommand, '');

/**
 * @param {HTMLElement} main
 * @param {AbortSignal} signal
 */
export function show(main, signal) {
  showFeed(main, signal, {
    path: '/log?follow=true',
    nouns: ['event', 'events'],
    heads: ['Node', 'Kind', 'Description', 'By'],
    cells,
    text: (e) => [e.by, e.node, e.kind, e.volume, e.target, e.text, ...causesOf(e)].join(' '),
    filters,
    open: details,
  });
}

/**
 * @param {() => void} changed
 * @returns {import('./feed.js').Filter<LogEvent>[]}
 */
function filters(changed) {
  const view = choice('view', 'Kind', views, changed);
  const least = choice('severity', 'Severity', severities, changed);
  /** @type {Record<string, (e: LogEvent) => boolean>} */
  const tests = {
    '': () => true,
    changes: (e) => Boolean(e.by),
    refused: (e) => e.kind.startsWith('login.'),
    warning: (e) => e.severity !== 'info',
    error: (e) => e.severity === 'error',
  };
  return [view, least].map((el) => ({ el, test: () => tests[el.value] }));
}

/** @param {LogEvent} e */
const causesOf = (e) => (e.causes ?? []).map((c) => c.What);

/** @param {LogEvent} e */
function cells(e) {
  const { severity } = e;
  const mark = severity !== 'info' && h('span', { class: `pill ${severity === 'error' ? 'bad' : 'warn'}` }, severity);
  const what = h('span', { class: 'text' }, mark && [mark, ' '], prose(textOf(e)));
  const untold = [...causesOf(e), ...(e.alarms ?? [])].filter((cause) => !what.textContent?.includes(cause));
  for (const cause of untold) what.append(h('small', {}, sentence(cause)));
  return [
    h('span', { class: 'node' }, e.node),
    h('span', { class: 'dim' }, e.kind),
    what,
    h('span', { class: 'by' }, e.by?.replace(' in the web console', '')),
  ];
}

/** @param {LogEvent} e */
function details(e) {
  const known = { Time: when(e.time), By: e.by, Node: e.node, Volume: e.volume, Target: e.target, Epoch: e.epoch };
  dialog(e.kind, (close) => [
    h('p', { class: 'lead' }, sentence(textOf(e))),
    facts(...Object.entries(known).flat(), 'Reason', reason(e, e.volume)),
    admin() && allowButton(e, close),
  ]);
}

/**
 * @param {LogEvent} event
 * @param {() => void} close
 */
function allowButton({ target, unlisted: initiator }, close) {
  if (!target || !initiator) return null;
  const open = () => {
    close();
    allow({ name: target, restricted: true }, initiator);
  };
  return h('div', { class: 'buttons' }, button('Allow this initiator …', open, { kind: 'primary' }));
}
