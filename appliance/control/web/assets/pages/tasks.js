// Running and finished tasks: the jobs of all nodes, and the latest runs of the schedules.
import { get, poll } from '../api.js';
import { List, matches, search } from '../list.js';
import { sentence } from '../prose.js';
import { dialog, facts, fill, h, problem, tallyOf, when } from '../ui.js';
import { span } from './replica-words.js';

/** @typedef {Omit<Schema<'Job'>, 'state'> & {state?: string, text?: string}} Task */

/** @type {Record<string, string>} */
const tones = { running: 'accent', done: 'good', failed: 'bad' };

/** @param {Task} t */
function statePill({ state = 'running', done = 0, total }) {
  const text = state === 'running' && total ? `${Math.floor((100 * done) / total)} %` : state;
  return h('span', { class: `pill ${tones[state] ?? 'warn'}` }, text);
}

const durationOf = (/** @type {Task} */ t) => (t.ended ? span((Date.parse(t.ended) - Date.parse(t.since)) * 1e6) : '');

/** @type {import('../list.js').Column<Task>[]} */
const columns = [
  { name: 'Task', class: 'grow', cell: (t) => [h('strong', {}, t.kind), ' ', t.object] },
  { name: 'Started', class: 'time', cell: (t) => when(t.since) },
  { name: 'Duration', class: 'num', cell: durationOf },
  { name: 'State', class: 'state', cell: statePill },
  { name: 'Node', class: 'node', cell: (t) => t.node },
  { name: 'By', class: 'by', cell: (t) => t.by?.replace(' in the web console', '') },
];

/**
 * @param {Schema<'Schedule'>} schedule
 * @returns {Task[]}
 */
function lastRun({ name, task, last }) {
  if (!last) return [];
  const state = last.result === 'ok' ? 'done' : last.result;
  return [
    {
      ...last,
      id: `schedule ${name}`,
      kind: `schedule.${task}`,
      object: name,
      since: last.started,
      state,
      by: 'schedule',
    },
  ];
}

/** @param {Task} t */
function details(t) {
  const outcome = t.failure ?? t.text;
  const pairs = [
    ['Object', t.object],
    ['State', statePill(t)],
    ['Outcome', outcome && sentence(outcome)],
    ['Started', when(t.since)],
    ['Duration', durationOf(t)],
    ['Node', t.node],
    ['By', t.by],
    ['ID', t.id],
  ];
  dialog(t.kind, () => facts(...pairs.flat()));
}

/** @type {import('./index.js').Page} */
export const page = {
  path: 'tasks',
  name: 'Tasks',
  key: 'j',
  icon: 'M4 7l2 2 3-4M13 7h7M4 17l2 2 3-4M13 17h7',
  after: 'history',
  show(main, signal) {
    /** @type {Task[] | null} */
    let tasks = null;
    /** @type {string[]} */
    let words = [];
    const notes = h('div', {});
    const tally = h('span', { class: 'tally', role: 'status' });
    const empty = () => (tasks ? 'No tasks. Finished tasks are kept for a day.' : 'Reading …');
    const list = new List({ label: 'tasks', columns, key: (t) => t.id ?? t.since, open: details, empty });
    signal.addEventListener('abort', () => list.end());
    const filter = (/** @type {string[]} */ sought) => {
      words = sought;
      const seen = (tasks ?? []).filter((t) =>
        matches([t.kind, t.object, t.state, t.node, t.by].join(' ').toLowerCase(), words),
      );
      tally.textContent = tasks ? tallyOf(seen.length, tasks.length, 'task') : '';
      list.show(seen);
    };
    const running = (/** @type {Task} */ t) => Number(t.state === 'running');
    const load = async () => {
      const [jobs, schedules] = await Promise.all([get('/jobs?all=true', { signal }), get('/schedules', { signal })]);
      tasks = [...jobs, ...schedules.flatMap(lastRun)];
      tasks.sort((a, b) => running(b) - running(a) || Date.parse(b.since) - Date.parse(a.since));
      filter(words);
    };
    main.append(h('div', { class: 'tools' }, search('tasks', filter), tally), notes, list.el);
    poll(5000, signal, load, (e) => fill(notes, e && problem(e)));
  },
};
