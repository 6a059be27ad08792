// Form fields for a number with a unit. A field's value is in the API's unit: bytes, bytes per second or nanoseconds.
import { h } from '../dom.js';

/** @typedef {import('../ui.js').Field} Field */

/**
 * By the type of the field: the unit of an empty field, and each unit's factor.
 * @type {Record<string, {initial: string, units: Record<string, number>}>}
 */
const quantities = {
  size: { initial: 'GiB', units: { MiB: 2 ** 20, GiB: 2 ** 30, TiB: 2 ** 40 } },
  rate: {
    initial: 'MiB/s',
    units: { 'KiB/s': 2 ** 10, 'MiB/s': 2 ** 20, 'GiB/s': 2 ** 30, 'kbit/s': 125, 'Mbit/s': 125e3, 'Gbit/s': 125e6 },
  },
  duration: { initial: 'days', units: { minutes: 60e9, hours: 3600e9, days: 86400e9 } },
};

/** @param {Field} field */
export const isQuantity = (field) => Object.hasOwn(quantities, field.type ?? '');

/**
 * quantityControl shows the value in the largest unit that divides it, or else in the unit with the fewest digits.
 * @param {Field} field
 * @param {Record<string, unknown>} attributes of the input element
 */
export function quantityControl({ type = '', name, label, value }, attributes) {
  const { initial, units } = quantities[type];
  const names = Object.keys(units);
  const digits = (/** @type {string} */ unit) => (value % units[unit] ? String(value / units[unit]).length : 0);
  const shown = value ? names.toSorted((a, b) => digits(a) - digits(b) || units[b] - units[a])[0] : initial;
  const number = value ? value / units[shown] : '';
  const options = names.map((unit) => h('option', { value: unit, selected: unit === shown }, unit));
  return h(
    'span',
    { class: 'pair' },
    h('input', { ...attributes, type: 'number', min: 0, step: 'any', value: number, inputmode: 'decimal' }),
    h('select', { name: `${name}.unit`, 'aria-label': `${label}: unit` }, options),
  );
}

/**
 * quantityOf returns the entered value, or 0 for an empty field.
 * @param {Field} field
 * @param {string} number
 * @param {string} unit
 */
export const quantityOf = ({ type = '' }, number, unit) => Math.round(Number(number) * quantities[type].units[unit]);

/**
 * @param {number} [bytesPerSecond]
 * @returns {Field}
 */
export const bandwidthField = (bytesPerSecond = 0) => ({
  name: 'bandwidth',
  label: 'Bandwidth limit',
  type: 'rate',
  value: bytesPerSecond,
  hint: 'At least 1 MiB/s. Leave empty for no limit',
});
