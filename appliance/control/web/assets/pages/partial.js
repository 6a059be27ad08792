// Says what the numbers of a page lack, where they are not the whole cluster's.
import { session } from '../api.js';
import { h } from '../ui.js';

/** @param {string} text */
const notice = (text) => h('p', { class: 'notice' }, text);

/** @param {{node: string, witness?: boolean, uncounted?: string[], silent?: string[]}} status */
export function gapsOfStatus({ node, witness, uncounted, silent }) {
  const gaps = [
    witness &&
      `${node} is a witness, and has no information about volumes, images or targets. Use the console of another ` +
        'node.',
    uncounted?.length && `The capacity excludes ${uncounted.join(', ')}, which ${node} cannot access.`,
    silent?.length && `Sessions and load exclude ${silent.join(', ')}: no response.`,
  ].filter(Boolean);
  return gaps.length ? notice(gaps.join(' ')) : null;
}

/**
 * gapsOfList names the volumes that a list of images or snapshots leaves out.
 * @param {Schema<'Volume'>[]} volumes
 */
export function gapsOfList(volumes) {
  const names = volumes.filter((v) => v.state === 'Unavailable').map((v) => v.name);
  return names.length
    ? notice(`This list excludes ${names.join(', ')}, which ${session.node} cannot currently access.`)
    : null;
}
