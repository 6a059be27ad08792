// The nodes on which hosts discover a target.
import { change, targetPath } from '../api.js';
import { ask } from '../ui.js';

/** @param {Schema<'Target'>} t */
export const chooseNodes = (t) =>
  ask({
    title: `Nodes of ${t.name}`,
    verb: 'Set',
    about: 'Hosts discover the target only on these nodes. Existing sessions stay. Leave both empty for all nodes.',
    fields: [
      { name: 'nodes', label: 'Nodes', value: t.nodes?.join(', ') ?? '', hint: 'names, separated by commas' },
      { name: 'count', label: 'Number of nodes', pattern: '[1-9][0-9]*', hint: 'if set, Lunar chooses the nodes' },
    ],
    act: async (/** @type {{nodes: string, count: string}} */ { nodes, count }) => {
      const choice = count ? { count: Number(count) } : { nodes: nodes.split(/[\s,]+/).filter(Boolean) };
      await change('PUT', `${targetPath(t.name)}/nodes`, choice);
      return `The nodes of ${t.name} are set`;
    },
  });
