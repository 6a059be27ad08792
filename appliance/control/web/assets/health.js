// The cluster's health, as `lunarctl status` has it. One poll serves the top bar and the overview.
import { get, poll } from './api.js';
import { causes } from './prose.js';
import { plural } from './ui.js';

// health has the last status, or the error that came in its place, and sends "change".
export const health = Object.assign(new EventTarget(), { status: null, error: null });

export function watchHealth(signal) {
  health.status = health.error = null;
  poll(4000, signal, async () => {
    if (!causes.size) {
      for (const pair of Object.entries(await get('/reasons', { signal }))) causes.set(...pair);
    }
    health.status = await get('/status', { signal });
  }, (error) => {
    health.error = error;
    health.dispatchEvent(new Event('change'));
  });
}

export const toneOf = { ok: 'good', notice: 'none', warning: 'warn', critical: 'bad' };

// summary is the health in two words, and their colour.
export function summary() {
  if (health.error || !health.status) return { text: 'Health unknown', tone: 'none' };
  const worst = health.status.health;
  const n = health.status.problems.filter((p) => p.health !== 'notice').length;
  const text = n ? plural(n, worst === 'critical' ? 'problem' : 'warning') : 'Healthy';
  return { text, tone: toneOf[worst] };
}
