// The API's reference, drawn from the description that the node serves.
import { get } from './api.js';
import { h, fill, section, facts, problem, tallyOf } from './ui.js';
import { search, matches } from './list.js';

export function show(main, signal) {
  const body = h('div', { class: 'reference' }, 'Reading …');
  main.append(body);
  get('/openapi.json', { signal }).then((doc) => fill(body, reference(doc)), (e) => fill(body, problem(e)));
}

// marked shows the `code` in a description as such.
const marked = (text = '') => text.split('`').map((part, i) => (i % 2 ? h('code', {}, part) : part));
const capital = (text) => text[0].toUpperCase() + text.slice(1);
const resolve = (doc, part) => (part.$ref ? part.$ref.split('/').slice(1).reduce((at, key) => at[key], doc) : part);

// folded makes its content when it is first opened.
function folded(kind, summary, content) {
  const el = h('details', { class: kind }, h('summary', {}, summary));
  el.addEventListener('toggle', () => el.append(h('div', {}, content())), { once: true });
  return el;
}

function reference(doc) {
  const calls = Object.entries(doc.paths).flatMap(([path, methods]) => Object.entries(methods).map(([method, op]) => ({
    tag: op.tags[0], el: call(doc, method, path, op),
    text: [method, path, op.summary, op.operationId, op['x-lunar-role']].join(' ').toLowerCase(),
  })));
  const panels = h('div', { class: 'panels' }), tally = h('span', { class: 'dim' });
  const draw = (words) => {
    const found = calls.filter((c) => matches(c.text, words));
    fill(tally, tallyOf(found.length, calls.length, 'call'));
    fill(panels, !words.length && conventions(doc), [...new Set(found.map((c) => c.tag))].sort()
      .map((tag) => section(capital(tag), null, found.filter((c) => c.tag === tag).map((c) => c.el))));
  };
  draw([]);
  return [h('div', { class: 'tools' }, search('calls', draw), tally, h('span', { class: 'space' }),
    h('a', { class: 'button', href: '/api/v1/openapi.json', download: 'openapi.json' }, 'Download openapi.json')), panels];
}

function conventions(doc) {
  const [about, ...rules] = doc.info.description.split('\n\n');
  return section('Conventions', null, facts('Access', marked(about), ...rules.flatMap((rule) => {
    const [, name, text] = rule.match(/^(\w+): (.*)/);
    return [name, marked(capital(text))];
  })));
}

function call(doc, method, path, op) {
  const role = op['x-lunar-role'];
  return folded('call', [h('code', {}, h('b', {}, method.toUpperCase()), ' ', path), h('span', {}, marked(op.summary)),
    h('span', { class: role === 'socket' ? 'pill warn' : 'pill' }, role)], () => [
    h('p', {}, marked(op.description), ' Generated clients call it ', h('code', {}, op.operationId), '.'),
    op.parameters.length > 0 && h('h3', {}, 'Parameters'),
    op.parameters.map((p) => resolve(doc, p)).map((p) => value(doc, p.name, p.schema, p.description, `in the ${p.in}`)),
    op.requestBody && [h('h3', {}, 'Request'), Object.entries(op.requestBody.content)
      .map(([media, { schema }]) => value(doc, 'body', schema, media, '', true))],
    h('h3', {}, 'Responses'),
    Object.entries(op.responses).map(([status, r]) => answer(doc, status, resolve(doc, r))),
  ]);
}

function answer(doc, status, { description, content = { none: {} } }) {
  return Object.values(content)
    .map(({ schema }) => value(doc, status === 'default' ? '4xx, 5xx' : status, schema, description, '', status === '200'));
}

// value is the row of a field, a parameter or a body. It unfolds to the named types in it.
function value(doc, name, schema, text, note, open = false) {
  const row = [h('code', {}, name), h('span', { class: 'dim' }, schema ? typeName(schema) : 'no body', note && `, ${note}`),
    h('span', {}, marked(text))];
  const named = namedIn(schema);
  if (!named.length) return h('div', { class: 'property' }, row);
  return Object.assign(folded('property', row, () => named.map((ref) => members(doc, resolve(doc, ref)))), { open });
}

function members(doc, { description, properties = {}, required = [] }) {
  return [h('p', { class: 'dim' }, marked(description)), Object.entries(properties)
    .map(([name, schema]) => value(doc, name, schema, schema.description, required.includes(name) ? '' : 'optional'))];
}

function namedIn(schema) {
  if (!schema) return [];
  return schema.$ref ? [schema] : [schema.items, schema.additionalProperties, ...schema.anyOf || []].flatMap(namedIn);
}

function typeName(schema) {
  if (schema.$ref) return schema.$ref.split('/').pop();
  if (schema.anyOf) return schema.anyOf.map(typeName).join(' or ');
  if (schema.items) return `list of ${typeName(schema.items)}`;
  if (schema.additionalProperties) return `map of ${typeName(schema.additionalProperties)}`;
  return { 'date-time': 'time', binary: 'bytes' }[schema.format] || [schema.type || 'JSON'].flat()[0];
}
