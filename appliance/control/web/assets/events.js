// The cluster's log, as it is written.
import { lines, sleep, link, admin, Lost, Refusal } from './api.js';
import { h, fill, when, facts, dialog, problem, button, tabs, tallyOf, parameter } from './ui.js';
import { sentence, reason, explained } from './prose.js';
import { health } from './health.js';
import { allow } from './access.js';
import { List, search, matches } from './list.js';

const kept = 10000;
const grave = /lost|fenced|failed|suspect|evict|unavailable|shrank|refuse|gone|silent|stalled/i;
const soft = /redirect|drain|paused|offline|partition|warn|maintenance/i;

const views = {
  all: { name: 'All', has: () => true },
  changes: { name: 'Changes', has: (e) => e.by },
  refused: { name: 'Refused logins', has: (e) => e.kind.startsWith('login.') },
};

// The end of an event about a login that the target's list of initiators refused.
const allowCommand = /[;:][^;:]*: `?lunarctl target allow \S+ ([^\s"`]+)`?$/;
const textOf = (e) => e.text.replace(allowCommand, '');

export function show(main, signal) {
  let all = [], words = [], opened = false, begun = false;
  let view = views[parameter('view')] ?? views.all;
  const choice = tabs('Events shown', Object.values(views).map((v) => [v, v.name]), (v) => { view = v; draw(); });
  choice.select(view);
  const notes = h('div', {});
  const state = h('span', { class: 'tally', role: 'status' }, 'Reading …');
  const list = new List({
    label: 'events', key: (e) => e.id, open: details, empty: () => (!begun ? 'Reading …' : words.length ? 'No event matches.' : 'No events.'),
    columns: [
      { name: 'Time', class: 'time', cell: (e) => when(e.time) },
      { name: 'Node', class: 'node', cell: (e) => e.node },
      { name: 'Kind', class: 'kind', cell: (e) => h('span', { class: `kind ${mood(e)}` }, e.kind) },
      { name: 'What happened', class: 'grow', cell: (e) => explained(textOf(e)).replaceAll('`', '') },
      { name: 'By', class: 'by', cell: (e) => e.by?.replace(' in the web console', '') },
    ],
  });
  signal.addEventListener('abort', () => list.end());
  const draw = () => {
    const seen = all.filter((e) => view.has(e) && matches(e.lower, words));
    state.textContent = !begun ? 'Reading …' : `${tallyOf(seen.length, all.length, 'event')}${opened ? ', following' : ', not following'}`;
    list.show(seen);
  };
  main.append(notes, h('div', { class: 'tools' }, choice.el, search('events', (w) => { words = w; draw(); }, parameter('q')), state), list.el);
  draw();
  health.addEventListener('change', draw, { signal }); // the reasons' explanations come with it
  follow(signal, () => { all = []; opened = begun = true; draw(); }, (more) => {
    const n = all.length;
    more.forEach((e, i) => { e.id = `${e.time} ${e.kind} ${n + i}`; e.lower = `${when(e.time)} ${e.by || ''} ${e.node} ${e.kind} ${e.volume || ''} ${e.target || ''} ${e.text}`.toLowerCase(); });
    all = [...more.reverse(), ...all].slice(0, kept);
    fill(notes);
    draw();
  }, (e) => { opened = false; draw(); if (e) fill(notes, problem(e)); });
}

// follow reads the log until signal aborts. It reconnects when the node ends the stream.
async function follow(signal, opened, more, broken) {
  while (!signal.aborted) {
    try {
      await lines('/log?follow=true', signal, opened, more);
    } catch (e) {
      if (signal.aborted) return;
      broken(e instanceof Refusal ? e : null);
      if (e instanceof Lost) link.lost();
      await sleep(link.delay(), signal);
    }
  }
}

const recovered = /-up$|-alive$|restarted$/;
const mood = (e) => (recovered.test(e.kind) || / is direct /i.test(e.text) ? 'calm' : grave.test(`${e.kind} ${e.text}`) ? 'bad' : soft.test(`${e.kind} ${e.text}`) ? 'warn' : 'calm');

function details(e) {
  const refused = e.kind === 'login.refused' && e.target && e.text.match(allowCommand)?.[1];
  dialog(e.kind, (close) => [h('p', { class: 'lead' }, sentence(textOf(e))),
    facts('Time', when(e.time), 'By', e.by, 'Node', e.node, 'Volume', e.volume, 'Target', e.target,
      'Epoch', e.epoch, 'Reason', reason(e, e.volume)),
    refused && admin() ? h('div', { class: 'buttons' }, button('Allow this initiator …', () => {
      close();
      allow({ name: e.target, restricted: true }, refused);
    }, { kind: 'primary' })) : null]);
}
