// The channels that are told about the problems on the overview.
import { change, seg } from './api.js';
import { h, when, table, section, button, ask } from './ui.js';

const path = (c) => `/alerts/channels/${seg(c.name)}`;

const test = (c) => ask({
  title: `Test ${c.name}`, verb: 'Send', about: `This node sends a test message to ${c.destination}.`,
  act: async () => { await change('POST', `${path(c)}/test`); return `${c.name} accepted the test message`; },
});

const lastAlert = (c) => (c.failure ? [h('span', { class: 'pill bad' }, 'Failing'), ' ', c.failure] : when(c.sent));

export const channelPanel = (channels) => section('Alert channels', null,
  table('Alert channels', ['Channel', 'Type', 'Destination', 'From level', 'Last alert', ''], channels.map((c) => [
    h('strong', {}, c.name), c.type, c.destination, c.level, lastAlert(c),
    button('Test …', () => test(c), { key: `test ${c.name}` })]),
  ['Nobody is told about problems. Add e-mail or a webhook on a node: ', h('code', {}, 'lunarctl alert add --help')]));
