// Moving an image to another volume: its plan, and the moves that are under way or have failed.
import { admin, change, get, poll, seg, volumePath } from '../api.js';
import { sentence } from '../prose.js';
import { ask, bar, button, bytes, fill, h, nanos, plural, problem, refill, section, table, toast } from '../ui.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'ImageMove'>} Move */
/** @typedef {Schema<'MovePlan'>} Plan */
/** @typedef {import('../ui.js').Values} Values */

export const maxRows = 50; // a drain may queue thousands

const effectWords = new Map([
  ['loss', 'Loss: '],
  ['obstacle', 'Obstacle: '],
]);

/**
 * volumeChoices lists the destinations for a select, the emptiest first. It throws if there is none.
 * @param {Schema<'Volume'>[]} volumes
 * @param {string} source
 */
export function volumeChoices(volumes, source) {
  const others = volumes.filter((v) => v.name !== source).sort((a, b) => b.free - a.free);
  if (!others.length) throw new Error('There is no other volume to move to.');
  return others.map((v) => [v.name, `${v.name}, ${bytes(v.free)} free`]);
}

/**
 * @param {Plan} plan
 * @param {string} effect
 */
export const hasNote = (plan, effect) => Boolean(plan.notes?.some((n) => n.effect === effect));

/** @param {Schema<'MoveNote'>} n */
export const noteItem = (n) =>
  h('li', {}, h('strong', {}, effectWords.get(n.effect)), sentence(n.text), ' ', n.hint ? sentence(n.hint) : '');

/** @param {Plan} plan */
function planView(plan) {
  const snapshots = plan.snapshots?.length ? `, with ${plural(plan.snapshots.length, 'snapshot')}` : '';
  const notes = (plan.notes ?? []).map(noteItem);
  const summary = `About ${bytes(plan.bytes)} will move to ${plan.to}${snapshots}. Available: ${bytes(plan.room)}.`;
  return h('div', { class: 'about' }, h('p', {}, summary), notes.length ? h('ul', {}, notes) : null);
}

/**
 * @param {Plan} plan
 * @param {Schema<'MoveImage'>} request
 * @param {() => unknown} started
 */
function confirmMove(plan, request, started) {
  const force = hasNote(plan, 'loss');
  ask({
    title: `Move ${plan.from}`,
    verb: force ? 'Move anyway' : 'Move',
    danger: force,
    preview: () => planView(plan),
    act: async () => {
      await change('POST', '/moves', { ...request, force });
      started();
      return `${plan.from} is moving to ${plan.to}`;
    },
  });
}

/**
 * moveImage asks where an image is to go, and shows the plan before anything moves.
 * @param {Schema<'Image'>} image
 * @param {() => unknown} started
 */
export async function moveImage(image, started) {
  const name = `${image.volume}/${image.path}`;
  const choices = volumeChoices(await get('/volumes'), image.volume);
  ask({
    title: `Move ${name}`,
    verb: 'Plan',
    about: 'The image stays online, and hosts see the same disk afterwards. Its snapshots are moved with it.',
    fields: [
      { name: 'volume', label: 'Destination volume', type: 'select', options: choices },
      { name: 'path', label: 'Destination name', value: image.path, required: true },
      bandwidthField(),
      { name: 'kubernetes', label: 'Kubernetes volume', type: 'check', hint: 'Only if you wrote its handle.' },
    ],
    act: async (/** @type {Values} */ v) => {
      const request = { image: name, to: `${v.volume}/${v.path}`, bandwidth: v.bandwidth, kubernetes: v.kubernetes };
      /** @type {Plan} */
      const plan = await change('POST', '/moves', { ...request, dryRun: true });
      if (hasNote(plan, 'obstacle')) {
        throw Object.assign(new Error('the image cannot be moved to that destination'), { detail: planView(plan) });
      }
      confirmMove(plan, request, started);
    },
  });
}

/** @param {Move} m */
const hasEnded = (m) => ['done', 'failed', 'canceled'].includes(m.state);

/** @param {Move} m */
function noteOf(m) {
  if (m.failure) return sentence(m.failure);
  if (m.waiting) return sentence(`waiting: ${m.waiting}`);
  if (m.canceled) return 'Cancellation was requested.';
  return m.slowed ? 'Hosts are writing faster than the move can copy, and are being throttled.' : '';
}

/**
 * @param {Move} m
 * @param {() => unknown} again
 */
function stopButton(m, again) {
  if (!admin() || m.canceled || m.state === 'finishing') return '';
  const verb = m.state === 'failed' ? 'Abandon' : 'Stop';
  const confirm = () =>
    ask({
      title: `${verb} the move of ${m.from}`,
      verb: `${verb} the move`,
      about: m.lost
        ? `This clears the warning. If ${m.from} still exists, it lacks the data that hosts have written since the ` +
          'switchover.'
        : 'The image remains in its original location, and the partial copy is deleted.',
      act: async () => {
        await change('DELETE', `/moves/${seg(m.id)}`);
        again();
      },
    });
  return button(`${verb} …`, confirm, { key: `stop ${m.id}` });
}

/**
 * @param {Move[]} moves
 * @param {() => unknown} again
 */
function stopAllButtons(moves, again) {
  const stoppable = moves.filter((m) => admin() && !m.canceled && ['queued', 'copying'].includes(m.state));
  const bySource = [...Map.groupBy(stoppable, (m) => m.from.split('/')[0])];
  const confirm = (/** @type {string} */ volume) =>
    ask({
      title: `Stop all moves off ${volume}`,
      verb: 'Stop the moves',
      about:
        'Completed moves are not undone. Partial copies are deleted. Failed moves are abandoned, unless they have ' +
        'lost their destination.',
      act: async () => {
        await change('DELETE', `${volumePath(volume)}/drain`);
        again();
      },
    });
  return bySource
    .filter(([, off]) => off.length > 1)
    .map(([volume]) => button(`Stop all moves off ${volume} …`, () => confirm(volume), { key: `stop all ${volume}` }));
}

/**
 * @param {Move[]} moves
 * @param {() => unknown} again
 */
function movesTable(moves, again) {
  const queuedLast = moves.toSorted((a, b) => Number(a.state === 'queued') - Number(b.state === 'queued'));
  const rows = queuedLast.slice(0, maxRows).map((m) => {
    const copied = [bar(m.done, m.total, '', { neutral: true }), ` ${bytes(m.done)} of ${bytes(m.total)}`];
    return [m.from, m.to, m.state, hasEnded(m) ? '' : copied, noteOf(m), stopButton(m, again)];
  });
  const more = moves.length > maxRows ? h('p', { class: 'dim' }, `and ${moves.length - maxRows} more`) : null;
  return section(
    'Moves',
    stopAllButtons(moves, again),
    table('Moves', ['Image', 'To', 'State', 'Copied', 'Note', ''], rows, ''),
    more,
  );
}

/** @param {Move} m */
function tellEnd(m) {
  if (m.state === 'canceled') toast(`The move was canceled: ${m.from} remains in its original location`);
  if (m.state !== 'done') return;
  toast([`${m.from} is now ${m.to}: I/O was held for ${nanos(m.holdNs ?? 0)}`, ...(m.warnings ?? [])].join('; '));
}

/**
 * movesPanel lists the moves that are under way or have failed, and is empty without any.
 * @param {AbortSignal} signal of the page
 * @param {() => unknown} moved is called when one has ended
 */
export function movesPanel(signal, moved) {
  const el = h('div', {});
  /** @type {Set<string> | null} */
  let endedBefore = null;
  const load = async () => {
    /** @type {Move[]} */
    const all = await get('/moves', { signal });
    const ended = all.filter(hasEnded);
    const news = ended.filter((m) => endedBefore && !endedBefore.has(m.id));
    endedBefore = new Set(ended.map((m) => m.id));
    for (const m of news) tellEnd(m);
    if (news.length) moved();
    const shown = all.filter((m) => !hasEnded(m) || (m.state === 'failed' && !m.canceled));
    refill(el, shown.length ? movesTable(shown, () => load().catch(fail)) : null);
  };
  const fail = (/** @type {unknown} */ e) => e && fill(el, problem(e));
  poll(2000, signal, load, fail);
  return el;
}
