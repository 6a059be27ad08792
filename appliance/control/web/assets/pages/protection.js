// Protection: the schedules, the restore points, and when each image was last saved.
import { admin } from '../api.js';
import { button, h, orToast, parameter, tabs } from '../ui.js';
import { destinationsPanel } from './destinations-panel.js';
import { showPoints } from './points.js';
import { showSaved } from './saved.js';
import { editSchedule } from './schedule-form.js';
import { showSchedules } from './schedules.js';

/** @type {{path: string, name: string, show: (place: HTMLElement, signal: AbortSignal) => void}[]} */
const views = [
  { path: 'schedules', name: 'Schedules', show: showSchedules },
  { path: 'points', name: 'Restore points', show: showPoints },
  { path: 'images', name: 'Last backup', show: showSaved },
  { path: 'destinations', name: 'Destinations', show: (place, signal) => place.append(destinationsPanel({ signal })) },
];

/** @type {import('./index.js').Page} */
export const page = {
  path: 'protection',
  name: 'Protection',
  key: 'b',
  icon: 'M12 3l8 3v6c0 4.5-3.5 7.5-8 9-4.5-1.5-8-4.5-8-9V6zM9 12l2 2 4-4',
  after: 'targets',
  show(main, signal) {
    const view = views.find((v) => v.path === parameter('view')) ?? views[0];
    const choices = views.map((v) => [v.path, v.name]);
    const choice = tabs('What to list', choices, (path) => location.assign(`#/protection?view=${path}`));
    choice.select(view.path);
    const creates = admin() && view === views[0];
    const create = button('New schedule …', () => orToast(editSchedule({})), { kind: 'primary', key: 'new' });
    const place = h('div', { class: 'place' });
    main.append(h('div', { class: 'tools' }, choice.el, h('span', { class: 'space' }), creates && create), place);
    view.show(place, signal);
  },
};
