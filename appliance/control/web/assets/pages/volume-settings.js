// The form for a volume's settings. The node describes its fields.
import { change, get, volumePath } from '../api.js';
import { ask } from '../ui.js';
import { bandwidthField } from './quantities.js';

/** @typedef {Schema<'VolumeSetting'> & {value: any}} Setting */

/**
 * @param {Setting} setting
 * @returns {import('../ui.js').Field[]}
 */
function fieldsOf({ name, title, hint, input, value, choices = [] }) {
  const field = { name, label: title, hint, type: input, value };
  if (input === 'select') {
    return [{ ...field, value: JSON.stringify(value), options: choices.map((c) => [JSON.stringify(c.value), c.text]) }];
  }
  if (input !== 'rate') return [field];
  const limit = {
    ...bandwidthField(value.bandwidth),
    name: `${name}Limit`,
    hint: 'At least 1 MiB/s. Leave empty for the default',
    shown: (/** @type {import('../ui.js').Values} */ values) => values[name],
  };
  return [{ ...field, type: 'check', value: value.on }, limit];
}

/**
 * entered returns the form's value of a setting, as the API takes it.
 * @param {Setting} setting
 * @param {import('../ui.js').Values} values
 */
function entered({ name, input }, values) {
  if (input === 'select') return JSON.parse(values[name]);
  if (input !== 'rate') return values[name];
  return values[name] ? { on: true, bandwidth: values[`${name}Limit`] } : { on: false };
}

/** @param {string} volume */
export async function changeSettings(volume) {
  /** @type {Setting[]} */
  const settings = await get(`${volumePath(volume)}/settings`);
  ask({
    title: `Settings of ${volume}`,
    verb: 'Set',
    fields: settings.flatMap(fieldsOf),
    act: async (values) => {
      const changed = settings.filter((s) => JSON.stringify(entered(s, values)) !== JSON.stringify(s.value));
      if (changed.length === 0) return `The settings of ${volume} are unchanged`;
      await change('PATCH', volumePath(volume), Object.fromEntries(changed.map((s) => [s.name, entered(s, values)])));
      return `The settings of ${volume} are changed`;
    },
  });
}
