// The limits of images, and those that folders and volumes give to each image in them.
import { admin, change, get, poll, seg } from '../api.js';
import { ask, button, dialog, fill, h, orToast, problem, rate, refill, table } from '../ui.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'ImageLimit'>} Limit */
/** @typedef {import('../ui.js').Field} Field */
/** @typedef {import('../ui.js').Values} Values */

const secondNs = 1e9;
const number = '[0-9]+([.][0-9]+)?';

/** @param {Limit} l */
const nameOf = (l) => `${l.volume}/${l.path}`;

/** @param {string} name VOLUME/PATH, VOLUME/FOLDER/ or VOLUME */
function limitPath(name) {
  const [volume, ...path] = name.split('/');
  return `/limits/${seg(volume)}?path=${seg(path.join('/'))}`;
}

/**
 * limitText says in words what is in effect.
 * @param {Limit} [l]
 */
export function limitText(l) {
  if (!l) return 'none';
  const rates = [
    l.iops && `${l.iops} IOPS`,
    l.bandwidth && rate(l.bandwidth),
    l.burst_ns && `burst ${l.burst_ns / secondNs} s`,
  ];
  const origin = l.from ? `from ${l.from}` : l.exempt && 'exempt';
  return [rates.filter(Boolean).join(', ') || 'none', origin].filter(Boolean).join(', ');
}

/**
 * @param {Partial<Limit>} l what is in effect
 * @returns {Field[]}
 */
function limitFields(l) {
  const shown = (/** @type {Values} */ v) => v.kind === 'own';
  const options = [
    ['own', 'Custom'],
    ['inherit', 'Inherit from the parent folder'],
    ['exempt', 'Unlimited (ignore folder limits)'],
  ];
  return [
    { name: 'kind', label: 'QoS limit', type: 'select', options, value: l.exempt && !l.from ? 'exempt' : 'own' },
    {
      name: 'iops',
      label: 'IOPS limit',
      pattern: '[0-9]+',
      value: l.iops,
      hint: 'At least 10. Leave empty for no limit',
      shown,
    },
    { ...bandwidthField(l.bandwidth), shown },
    {
      name: 'burst',
      label: 'Burst (s)',
      pattern: number,
      value: l.burst_ns ? l.burst_ns / secondNs : '',
      hint: 'How long an image can accumulate unused allowance',
      shown,
    },
  ];
}

/**
 * @param {string} name
 * @param {Values} v
 * @returns {Promise<Limit>}
 */
function store(name, v) {
  if (v.kind === 'inherit') return change('DELETE', limitPath(name));
  if (v.kind === 'exempt') return change('PUT', limitPath(name), { exempt: true });
  const limit = { iops: Number(v.iops), bandwidth: v.bandwidth, burst_ns: Math.round(Number(v.burst) * secondNs) };
  return change('PUT', limitPath(name), limit);
}

/**
 * editLimit asks for the limit of an image or a folder. Without a name, it asks for that too.
 * @param {string} name
 * @param {Partial<Limit> | undefined} now
 * @param {() => unknown} done
 */
export function editLimit(name, now, done) {
  const hint = 'VOLUME or VOLUME/FOLDER/ for each image in it, or VOLUME/PATH for a single image';
  return ask({
    title: name ? `QoS limit of ${name}` : 'New QoS limit',
    verb: 'Set',
    about:
      'A QoS limit applies per image, across all nodes combined. A folder’s limit applies to each image in the ' +
      'folder.',
    fields: [!name && { name: 'name', label: 'Scope', required: true, hint }, ...limitFields(now ?? {})],
    act: async (/** @type {Values} */ v) => {
      const limit = await store(name || v.name, v);
      done();
      return `QoS limit of ${nameOf(limit)}: ${limitText(limit)}`;
    },
  });
}

/**
 * @param {Limit} l
 * @param {() => unknown} done
 */
const limitRow = (l, done) => [
  nameOf(l).endsWith('/') ? `each image in ${nameOf(l)}` : nameOf(l),
  limitText(l),
  admin() ? button('Change …', () => editLimit(nameOf(l), l, done), { key: `limit ${nameOf(l)}` }) : '',
];

/**
 * showLimits lists all limits that are set.
 * @param {AbortSignal} signal of the page
 */
export function showLimits(signal) {
  const closed = new AbortController();
  const end = AbortSignal.any([signal, closed.signal]);
  const list = h('div', {});
  const again = () => orToast(load());
  const load = async () => {
    /** @type {Limit[]} */
    const all = await get('/limits', { signal: end });
    const rows = all.map((l) => limitRow(l, again));
    refill(list, table('QoS limits', ['Scope', 'QoS limit', ''], rows, 'No image has a QoS limit.'));
  };
  const add = button('New limit …', () => editLimit('', undefined, again), { kind: 'primary', key: 'new limit' });
  const content = () => [admin() && h('div', { class: 'buttons' }, add), list];
  dialog('QoS limits', content, { wide: true, onclose: () => closed.abort() });
  poll(5000, end, load, (/** @type {unknown} */ e) => e && fill(list, problem(e)));
}
