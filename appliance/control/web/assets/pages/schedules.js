// The schedules, and the state and history of each.
import { admin, change, get, lines, poll, seg } from '../api.js';
import { prose, sentence } from '../prose.js';
import { ask, button, dialog, facts, fill, h, orToast, parameter, problem, rate, refill, table, toast } from '../ui.js';
import { editSchedule, taskNames } from './schedule-form.js';
import { minute, moment } from './times.js';
import { waitingSchedules } from './waiting-schedules.js';

/** @typedef {Schema<'Schedule'>} Schedule */

const historyRows = 50;
const pathOf = (/** @type {Schedule} */ s) => `/schedules/${seg(s.name)}`;

/**
 * @param {HTMLElement} place
 * @param {AbortSignal} signal
 */
export function showSchedules(place, signal) {
  const notes = h('div', {});
  const body = h('div', { class: 'panel schedules' }, h('p', { class: 'empty' }, 'Reading …'));
  let wanted = parameter('open');
  const waiting = h('div', { class: 'schedules waiting' });
  place.append(notes, waiting, body);
  const load = async () => {
    /** @type {[Schedule[], Schema<'WaitingSchedule'>[]]} */
    const [all, unapproved] = await Promise.all([get('/schedules', { signal }), get('/waiting-schedules', { signal })]);
    refill(waiting, unapproved.length > 0 && waitingSchedules(unapproved, scheduleFacts));
    const heads = ['Schedule', 'Task', 'When', 'Last run', 'Next run', ''];
    const rows = all.map((s) => scheduleRow(s, signal));
    refill(body, table('Schedules', heads, rows, 'There are no schedules, so nothing is backed up automatically.'));
    const open = all.find((s) => s.name === wanted);
    if (open) details(open, signal);
    wanted = '';
  };
  poll(2000, signal, load, (e) => fill(notes, e && problem(e)));
}

/** @param {Schedule} s */
function statePill(s) {
  if (s.state === 'Waiting' && s.last?.result === 'failed') return h('span', { class: 'pill bad' }, 'Failed, retrying');
  if (s.state !== 'Idle') return h('span', { class: `pill ${s.state === 'Running' ? 'accent' : 'warn'}` }, s.state);
  if (!s.last) return h('span', { class: 'pill' }, 'Not yet');
  if (s.last.result === 'failed') return h('span', { class: 'pill bad' }, 'Failed');
  if (s.last.result === 'ok' && !s.problem) return h('span', { class: 'pill good' }, 'OK');
  if (s.last.result === 'skipped' && !s.problem) return h('span', { class: 'pill', title: s.last.text }, 'Skipped');
  return h('span', { class: 'pill warn' }, 'Warning');
}

/** @param {Schedule} s */
function sourcesOf({ sources, volume }) {
  if (!sources?.length) return '';
  return sources.length > 2 ? `${sources.length} images and folders of ${volume}` : sources.join(', ');
}

/**
 * @param {Schedule} s
 * @param {AbortSignal} signal
 */
function scheduleRow(s, signal) {
  const where = s.to && `${s.task === 'verify' ? 'at' : 'to'} ${s.to}`;
  return [
    h('strong', {}, s.name),
    [taskNames[s.task] ?? s.task, h('small', {}, [sourcesOf(s), where].filter(Boolean).join(' '))],
    [s.when, s.keep && h('small', {}, `retention ${s.keep}`)],
    [statePill(s), s.last && h('small', {}, moment(s.last.started))],
    s.next ? minute(s.next) : '–',
    h(
      'span',
      { class: 'buttons small' },
      admin() && s.state !== 'Paused' && runButton(s),
      button('Details', () => details(s, signal), { key: `details ${s.name}` }),
    ),
  ];
}

/**
 * runSchedule waits for the end of a run, and returns what it did.
 * @param {Schedule} s
 */
export async function runSchedule(s) {
  /** @type {Schema<'ScheduleRun'>} */
  const run = await change('POST', `${pathOf(s)}/run`);
  if (run.result === 'skipped') return `${s.name} was skipped: ${run.text}`;
  return `${s.name} finished${run.result === 'ok' ? '' : ' with a warning'}: ${run.text}`;
}

/** @param {Schedule} s */
function runButton(s) {
  const pauses = s.task === 'check' || s.task === 'repair' ? 'This task pauses host I/O. ' : '';
  const keeps = s.keep ? 'The run adds a copy, and no copies expire. ' : '';
  const about = `${pauses}${keeps}The run continues if you close this dialog.`;
  const open = () => ask({ title: `Run ${s.name} now`, verb: 'Run', about, act: () => runSchedule(s) });
  return button('Run now …', open, { key: `run ${s.name}` });
}

/** @param {Schedule} s */
function pauseButton(s) {
  const set = async (/** @type {boolean} */ paused) => {
    await change('PATCH', pathOf(s), { paused });
    return `${s.name} is ${paused ? 'paused' : 'resumed'}`;
  };
  if (s.state === 'Paused') return button('Resume', () => orToast(set(false).then(toast)), { key: 'pause' });
  const about = 'The schedule does not run until you resume it. Any run in progress is canceled.';
  const open = () => ask({ title: `Pause ${s.name}`, verb: 'Pause', about, act: () => set(true) });
  return button('Pause …', open, { key: 'pause' });
}

/**
 * @param {Schedule} s
 * @param {() => void} gone
 */
const remove = (s, gone) =>
  ask({
    title: `Delete ${s.name}`,
    verb: 'Delete',
    danger: true,
    about: 'Any run in progress is canceled. The schedule’s backups and snapshots are kept, and no longer expire.',
    act: async () => {
      await change('DELETE', pathOf(s));
      gone();
      return `Schedule ${s.name} is deleted`;
    },
  });

/** @param {Schedule} s */
function copiesLink(s) {
  if (s.task === 'snapshot')
    return h('a', { class: 'button', href: `#/snapshots?q=${seg(`${s.name}-`)}` }, 'Snapshots');
  if (s.task !== 'backup' || !admin()) return null;
  return h('a', { class: 'button', href: `#/protection?view=points&schedule=${seg(s.name)}` }, 'Restore points');
}

/** @param {Schema<'ScheduleRun'> | undefined} run */
const runText = (run) =>
  run && [`${minute(run.started)}${run.node ? ` on ${run.node}` : ''}`, run.text && [': ', prose(run.text)]];

/** @param {Schedule} s */
function scheduleFacts(s) {
  const options = [s.compress && 'compressed', s.encrypt && 'encrypted', s.noHooks && 'without hooks'];
  const pairs = [
    ['State', statePill(s)],
    ['Task', [taskNames[s.task] ?? s.task, ...options].filter(Boolean).join(', ')],
    ['Sources', s.sources?.join(', ')],
    ['Destination', s.to],
    ['Variables', s.envFile],
    ['Reads', s.readPercent ? `${s.readPercent} % of the files in each run` : null],
    ['Bandwidth limit', s.bandwidth ? rate(s.bandwidth) : null],
    ['When', `${s.when} (${s.zone})`],
    ['Retention', s.keeps || s.keep],
    ['Runs only on', s.node],
    ['In progress', runText(s.current)],
    ['Last run', runText(s.last)],
    ['Last success', s.lastOk && minute(s.lastOk)],
    ['Next run', s.next && minute(s.next)],
  ];
  const notices = [s.problem, ...(s.warnings ?? [])].map((text) => text && h('p', { class: 'notice' }, sentence(text)));
  return [notices, facts(...pairs.flat())];
}

/**
 * historyOf returns the events about a schedule, the newest first.
 * @param {Schedule} s
 * @param {AbortSignal} signal
 */
async function historyOf(s, signal) {
  /** @type {Schema<'Event'>[]} */
  const events = [];
  const isAbout = (/** @type {Schema<'Event'>} */ { kind, schedule, by }) => {
    if (kind.startsWith('schedule.')) return schedule === s.name;
    return by === `schedule ${s.name}` && kind !== 'backup.begin' && kind !== 'backup.end';
  };
  const keep = (/** @type {Schema<'Event'>[]} */ more) => events.push(...more.filter(isAbout));
  await lines('/log', signal, () => {}, keep);
  return events.reverse().slice(0, historyRows);
}

/** @param {Schema<'Event'>[]} events */
function historyTable(events) {
  const rows = events.map((e) => [minute(e.time), e.by || e.node, sentence(e.text)]);
  return [
    h('h3', {}, 'History'),
    table('History', ['Time', 'By', 'Event'], rows, 'There are no events for this schedule.'),
  ];
}

/**
 * @param {Schedule} first
 * @param {AbortSignal} page
 */
function details(first, page) {
  const end = new AbortController();
  const signal = AbortSignal.any([page, end.signal]);
  const notes = h('div', {});
  const actions = h('div', { class: 'buttons' });
  const head = h('div', {});
  const history = h('div', { class: 'history' });
  const { close } = dialog(first.name, () => [notes, head, actions, history], {
    wide: true,
    onclose: () => end.abort(),
  });
  const draw = (/** @type {Schedule} */ s) => {
    refill(head, scheduleFacts(s));
    const edit = button('Change …', () => orToast(editSchedule(s)), { key: 'change' });
    const drop = button('Delete …', () => remove(s, close), { kind: 'danger', key: 'delete' });
    refill(actions, admin() && [s.state !== 'Paused' && runButton(s), edit, pauseButton(s), drop], copiesLink(s));
  };
  draw(first);
  let told = ''; // the schedule for which the history was read
  let settled = false; // it was read twice, since an event is logged after its change
  const load = async () => {
    /** @type {Schedule} */
    const s = await get(pathOf(first), { signal });
    draw(s);
    const same = told === JSON.stringify(s);
    if (!same || !settled) fill(history, historyTable(await historyOf(s, signal)));
    settled = same;
    told = JSON.stringify(s);
  };
  poll(2000, signal, load, (e) => fill(notes, e && problem(e)));
}
