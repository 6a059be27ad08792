// The usage of a volume over time, and when the volume will be full.
import { get, poll, seg } from '../api.js';
import { Chart } from '../chart.js';
import { chartKinds } from '../history.js';
import { bytes, fill, h, plural, problem } from '../ui.js';
import { day, hour } from './times.js';

/** @param {Schema<'CapacityHistory'>} [forecast] */
export function forecastText(forecast) {
  if (!forecast?.size) return 'Unknown';
  const { growthPerDay, fullInDays } = forecast;
  if (typeof growthPerDay !== 'number') return 'Needs 3 days of history';
  if (!fullInDays) return 'Not growing';
  return `Full in ${fullInDays > 365 ? 'over a year' : plural(fullInDays, 'day')}, at ${bytes(growthPerDay)} a day`;
}

/**
 * @param {string} volume
 * @param {AbortSignal} signal
 */
export function capacityChart(volume, signal) {
  const chart = new Chart(chartKinds.capacity, null);
  const text = h('div', { class: 'dim' });
  chart.el.append(text);
  chart.el.classList.add('capacity');
  const load = async () => {
    /** @type {Schema<'CapacityHistory'>[]} */
    const [history] = await get(`/history/capacity?volume=${seg(volume)}`, { signal });
    const samples = (history.samples ?? []).map((s) => ({ ...s, at: Date.parse(s.time) }));
    chart.show({ samples, now: samples.at(-1)?.at ?? Date.now(), span: 30 * day, gap: 3 * hour });
    fill(text, `Forecast: ${forecastText(history)}`);
  };
  poll(60000, signal, load, (e) => e && fill(text, problem(e)));
  return chart.el;
}
