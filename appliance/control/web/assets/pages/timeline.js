// A time line with a lane for each series. Points that lie close together share a mark.
import { h, plural, when } from '../ui.js';
import { day, minute } from './times.js';

/** @typedef {{at: number, lane: string, damaged: boolean}} Moment */

const slots = 48;
const maxLanes = 6;

/**
 * timeline draws the points from one time to another. A click on a mark passes its points to pick.
 * @template {Moment} T
 * @param {T[]} points the newest first
 * @param {number} from
 * @param {number} to
 * @param {(points: T[]) => void} pick
 */
export function timeline(points, from, to, pick) {
  const names = [...new Set(points.map((p) => p.lane))].sort();
  const own = names.length > maxLanes ? names.slice(0, maxLanes - 1) : names;
  const rest = `${names.length - own.length} more series`;
  const lanes = Map.groupBy(points, (p) => (own.includes(p.lane) ? p.lane : rest));
  const placeOf = (/** @type {T} */ p) => (p.at - from) / (to - from || 1);
  const slotOf = (/** @type {T} */ p) => Math.floor(placeOf(p) * slots);
  const rows = [...own, rest].map((name) => {
    const marks = [...Map.groupBy(lanes.get(name) ?? [], slotOf).values()].reverse();
    const track = marks.map((same) => mark(placeOf(same[same.length >> 1]), same, () => pick(same)));
    return track.length > 0 && [h('span', { class: 'name', title: name }, name), h('div', { class: 'lane' }, track)];
  });
  return h('div', { class: 'panel timeline', role: 'group', 'aria-label': 'Timeline' }, rows, axis(from, to));
}

/**
 * @param {number} place from 0 to 1
 * @param {Moment[]} points
 * @param {() => void} onclick
 */
function mark(place, points, onclick) {
  const damaged = points.some((p) => p.damaged);
  const several = points.length > 1;
  const what = several ? `${plural(points.length, 'point')} until ${minute(points[0].at)}` : when(points[0].at);
  const title = what + (damaged ? ', with damage' : '');
  const kinds = ['mark', several && 'several', damaged && 'bad'].filter(Boolean).join(' ');
  const el = h('button', { type: 'button', class: kinds, title, 'aria-label': title, tabindex: -1, onclick });
  el.style.left = `${place * 100}%`;
  return el;
}

/**
 * @param {number} from
 * @param {number} to
 */
function axis(from, to) {
  const span = to - from;
  const [start, end] = span > 4 * day ? [0, 10] : span > 600e3 ? [5, 16] : [11, 19];
  const ticks = [0, 1, 2, 3, 4].map((i) => h('small', {}, when(from + (span * i) / 4).slice(start, end)));
  return h('div', { class: 'axis' }, ticks);
}
