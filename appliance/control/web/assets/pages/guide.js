// The first steps of a new installation: all of them on the overview, and the next one in the navigation.
import { admin, get, poll } from '../api.js';
import { button, h, section } from '../ui.js';

/** @typedef {{done: boolean, page: string, what: string, why: string}} Step */

const hiddenKey = 'first-steps-hidden';

/** guide has the steps while one is left to do, and sends "change". */
export const guide = Object.assign(new EventTarget(), { steps: /** @type {Step[]} */ ([]) });

let watch = new AbortController();

/** @param {Step[]} steps */
function publish(steps) {
  guide.steps = steps;
  guide.dispatchEvent(new Event('change'));
}

/** @param {boolean} [hide] */
function hidden(hide) {
  try {
    if (hide) localStorage.setItem(hiddenKey, 'yes');
    return localStorage.getItem(hiddenKey) !== null;
  } catch {
    return false; // without storage the choice lasts as long as the page
  }
}

function finish() {
  watch.abort();
  publish([]);
}

/**
 * watchGuide follows the steps until all are done.
 * @param {AbortSignal} signedIn
 */
export function watchGuide(signedIn) {
  finish();
  if (!admin() || hidden()) return;
  watch = new AbortController();
  const signal = AbortSignal.any([signedIn, watch.signal]);
  poll(10000, signal, async () => {
    const steps = await readSteps(signal);
    if (steps.every((step) => step.done)) finish();
    else publish(steps);
  });
}

/**
 * @param {AbortSignal} signal
 * @returns {Promise<Step[]>}
 */
async function readSteps(signal) {
  /** @type {[Schema<'Volume'>[], Schema<'Target'>[], Schema<'Schedule'>[], Schema<'AlertChannel'>[]]} */
  const [volumes, targets, schedules, channels] = await Promise.all([
    get('/volumes', { signal }),
    get('/targets', { signal }),
    get('/schedules', { signal }),
    get('/alerts/channels', { signal }),
  ]);
  const mapped = targets.filter((t) => t.luns?.length);
  const hasImage = mapped.length > 0 || (await get('/images?limit=1', { signal })).length > 0;
  const target = mapped[0] ?? targets[0];
  const targetPage = target ? `targets?open=${encodeURIComponent(target.name)}` : 'targets?new=1';
  const hasHost = mapped.some((t) => t.allow?.length || t.allowAll || (!t.restricted && t.chap));
  const hasBackup = schedules.some((s) => s.task === 'backup');
  return [
    { done: volumes.length > 0, page: 'volumes', what: 'Create a volume', why: 'on a free disk' },
    { done: hasImage, page: 'images?new=1', what: 'Create an image', why: 'the disk that a host sees' },
    { done: mapped.length > 0, page: targetPage, what: 'Map it to a target', why: 'to which hosts log in' },
    { done: hasHost, page: targetPage, what: 'Allow a host', why: 'by its initiator name' },
    { done: hasBackup, page: 'protection?new=1', what: 'Schedule a backup', why: 'to another machine' },
    {
      done: channels.length > 0,
      page: 'alerts?new=1',
      what: 'Add an alert channel',
      why: 'to be notified of problems',
    },
  ];
}

export function stepsSection() {
  if (!guide.steps.length) return null;
  const hide = () => {
    hidden(true);
    finish();
  };
  const items = guide.steps.map(({ done, page, what, why }) =>
    h(
      'li',
      { class: done ? 'done' : '' },
      h('a', { href: `#/${done ? page.split('?')[0] : page}`, 'data-key': what }, what),
      h('small', {}, done ? 'done' : why),
    ),
  );
  return section(
    'First steps',
    button('Hide', hide, { kind: 'quiet', key: 'hide' }),
    h('ol', { class: 'steps' }, items),
  );
}

export function nextStepLink() {
  const i = guide.steps.findIndex((step) => !step.done);
  if (i < 0) return null;
  const { page, what } = guide.steps[i];
  const count = h('small', {}, `Step ${i + 1} of ${guide.steps.length}`);
  return h('a', { class: 'next-step', href: `#/${page}`, 'data-key': 'next step' }, count, h('span', {}, what));
}
