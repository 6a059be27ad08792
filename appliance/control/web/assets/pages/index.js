// The pages of this folder, for the navigation. A page's module exports `page`.

import { page as alerts } from './alerts.js';
import { page as audit } from './audit.js';
import { page as history } from './io-history.js';
import { page as manual } from './manual.js';
import { page as node } from './node.js';
import { page as protection } from './protection.js';
import { page as replication } from './replication.js';
import { page as setup } from './setup.js';
import { page as snapshots } from './snapshots.js';
import { page as tasks } from './tasks.js';
import { page as tokens } from './tokens.js';

/**
 * @typedef {object} Page
 * @property {string} path its address is #/PATH
 * @property {string} name
 * @property {string} key it opens with g and this key
 * @property {string} icon an SVG path in a square of 24
 * @property {string} after the path of the page that it follows in the navigation
 * @property {boolean} [minor] it stands in the navigation's lower group
 * @property {boolean} [adminOnly] other roles do not see it
 * @property {(main: HTMLElement, signal: AbortSignal) => void} show fills main until signal aborts
 */

/** @type {Page[]} */
export const featurePages = [snapshots, protection, replication, history, tasks, alerts, tokens, audit, setup, manual];

/** @typedef {Pick<Page, 'path' | 'name' | 'show'>} DetailPage is reached by links, and is not in the navigation */

/** @type {DetailPage[]} */
export const detailPages = [node];
