// What the pages about replicas call things.
import { seg } from '../api.js';
import { sentence } from '../prose.js';
import { h } from '../ui.js';

/** @typedef {Schema<'Replica'>} Replica */

/** @param {{name: string}} replica */
export const replicaPath = ({ name }) => `/replicas/${seg(name)}`;

/**
 * siteOf returns the other site if an image belongs to a replica of which this site is not the primary, or else ''.
 * @param {Replica[]} replicas
 * @param {string} image VOLUME/PATH
 */
export function siteOf(replicas, image) {
  const away = replicas.filter((r) => r.role !== 'primary' && r.role !== 'stale');
  return away.find((r) => r.sources?.some((source) => `${image}/`.startsWith(`${source}/`)))?.site ?? '';
}

export const minuteNs = 60e9;

/**
 * span shows nanoseconds in one unit. It rounds up, because an age tells what may be lost.
 * @param {number} [ns]
 */
export function span(ns = 0) {
  const seconds = Math.ceil(ns / 1e9);
  if (seconds < 120 && seconds !== 60) return `${seconds} s`;
  const minutes = Math.ceil(seconds / 60);
  if (minutes < 120) return `${minutes} min`;
  const hours = Math.ceil(minutes / 60);
  return hours < 72 ? `${hours} hours` : `${Math.ceil(hours / 24)} days`;
}

/** @type {Record<string, [string, string]>} the name and the tone of each role */
const roles = {
  primary: ['Primary', 'accent'],
  standby: ['Standby', ''],
  stale: ['Stale', 'bad'],
  releasing: ['Releasing', 'warn'],
  promoting: ['Promoting', 'warn'],
};

/** @param {Replica} r */
export function rolePill({ role }) {
  const [name, tone] = roles[role] ?? [role, 'warn'];
  return h('span', { class: `pill ${tone}` }, name);
}

/** @param {Replica} r */
export function statePill(r) {
  if (r.paused) return h('span', { class: 'pill warn' }, 'Paused');
  if (r.problem || r.role === 'stale') return h('span', { class: 'pill bad' }, 'Stalled');
  if (r.sending) return h('span', { class: 'pill accent' }, 'Copying');
  return r.newest ? h('span', { class: 'pill good' }, 'OK') : h('span', { class: 'pill' }, 'No copy yet');
}

/** @param {Replica} r */
export const imagesOf = (r) => (r.sources ?? []).join(', ');

/**
 * listOf returns the lines of a text field that are not empty.
 * @param {string} text
 */
export const listOf = (text) =>
  text
    .split('\n')
    .map((line) => line.trim())
    .filter(Boolean);

/**
 * notices shows texts of the node.
 * @param {(string | undefined)[]} texts
 */
export const notices = (texts) => texts.map((text) => text && h('p', { class: 'notice' }, sentence(text)));
