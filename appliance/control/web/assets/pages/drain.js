// Draining a volume: the plan for all that it has, and the start of the moves.
import { change, get, volumePath } from '../api.js';
import { ask, bytes, h, plural } from '../ui.js';
import { hasNote, maxRows, noteItem, volumeChoices } from './moves.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'DrainPlan'>} Drain */
/** @typedef {Schema<'MovePlan'>} Plan */

/** @param {Plan[]} plans */
const lossesOf = (plans) => plans.filter((p) => hasNote(p, 'loss')).length;

/** @param {Plan[]} plans */
const imagesOf = (plans) => plural(plans.length, 'image') + (lossesOf(plans) ? `, ${lossesOf(plans)} with losses` : '');

/**
 * sortOut divides the images of a plan into those that go and those that a note keeps.
 * @param {Drain} drain
 * @param {boolean} [force]
 */
function sortOut(drain, force) {
  const stays = (/** @type {Plan} */ p) => hasNote(p, 'obstacle') || (hasNote(p, 'loss') && !force);
  const images = drain.images ?? [];
  return { go: images.filter((p) => !stays(p)), stay: images.filter(stays) };
}

/**
 * @param {string} heading
 * @param {Node[]} items
 * @param {number} [shown] how many at most
 */
function listOf(heading, items, shown = maxRows) {
  if (!items.length) return null;
  const more = items.length > shown ? h('li', {}, `and ${items.length - shown} more`) : null;
  return [h('p', {}, heading), h('ul', {}, items.slice(0, shown), more)];
}

/**
 * @param {Plan} plan
 * @param {string} label
 */
const imageItem = (plan, label) =>
  h('li', {}, label, plan.notes?.length ? h('ul', {}, plan.notes.map(noteItem)) : null);

/**
 * @param {Drain} drain
 * @param {boolean} [force]
 */
function drainView(drain, force) {
  const { go, stay } = sortOut(drain, force);
  const staying = [...stay.map((p) => imageItem(p, p.from)), ...(drain.leftovers ?? []).map(noteItem)];
  const lossesFirst = go.toSorted((a, b) => Number(hasNote(b, 'loss')) - Number(hasNote(a, 'loss')));
  const going = lossesFirst.map((p) => imageItem(p, `${p.from} to ${p.to}`));
  const size = bytes(go.reduce((sum, p) => sum + p.bytes, 0));
  return h(
    'div',
    { class: 'about' },
    drain.moving?.length ? h('p', {}, `Already in progress: ${plural(drain.moving.length, 'move')}.`) : null,
    listOf(`Will remain on ${drain.volume}:`, staying),
    listOf(`Will move, about ${size}:`, going, Math.max(maxRows, lossesOf(go))), // no loss is hidden
  );
}

/**
 * goingOf returns the images that go, and throws the reasons if there is none.
 * @param {Drain} drain
 * @param {boolean} [force]
 */
function goingOf(drain, force) {
  const { go } = sortOut(drain, force);
  if (!go.length) throw Object.assign(new Error('there are no moves to start'), { detail: drainView(drain, force) });
  return go;
}

/**
 * @param {Drain} planned
 * @param {Schema<'DrainVolume'>} request
 */
function confirmDrain(planned, request) {
  const go = goingOf(planned, request.force);
  const force = lossesOf(go) > 0; // the node plans anew
  ask({
    title: `Drain ${planned.volume}`,
    verb: `Move ${imagesOf(go)}`,
    danger: force,
    wide: true,
    preview: () => drainView(planned, force),
    act: async () => {
      /** @type {Drain} */
      const begun = await change('POST', `${volumePath(planned.volume)}/drain`, { ...request, force });
      const moving = `Moving off ${begun.volume}: ${imagesOf(goingOf(begun, force))}`;
      const staying = sortOut(begun, force).stay.length + (begun.leftovers?.length ?? 0);
      location.hash = '#/images';
      return staying ? `${moving}; ${plural(staying, 'item')} will remain` : moving;
    },
  });
}

/**
 * drainVolume asks where a volume's images are to go, and shows the plan before anything moves.
 * @param {string} name
 */
export async function drainVolume(name) {
  const choices = volumeChoices(await get('/volumes'), name);
  ask({
    title: `Drain ${name}`,
    verb: 'Plan',
    about: 'All images are moved to other volumes while they stay online. Each image keeps its path and its snapshots.',
    fields: [
      {
        name: 'volume',
        label: 'Destination volume',
        type: 'select',
        options: [['', 'any volume with enough space'], ...choices],
      },
      { ...bandwidthField(), hint: 'Per move. Leave empty for no limit' },
      {
        name: 'force',
        label: 'Accept losses',
        type: 'check',
        hint: 'Otherwise, an image is skipped if moving it would cause a loss.',
      },
    ],
    act: async (/** @type {import('../ui.js').Values} */ v) => {
      const request = { to: v.volume ? [v.volume] : [], force: v.force, bandwidth: v.bandwidth };
      /** @type {Drain} */
      const planned = await change('POST', `${volumePath(name)}/drain`, { ...request, dryRun: true });
      return planned.empty ? `${name} is empty` : confirmDrain(planned, request);
    },
  });
}
