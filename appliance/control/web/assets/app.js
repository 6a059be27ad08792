// The frame around the pages: sign-in, navigation, the state of the connection, shortcuts.
import { session, admin, link, signIn, signInOptions, signOut, finishSignOut, resume, whenSignedOut, whenAskedToReauthenticate, sleep, Refusal } from './api.js';
import { h, fill, refill, problem, when, toast, dialog, parameter } from './ui.js';
import { health, summary, watchHealth } from './health.js';
import { searchAll } from './search.js';
import * as overview from './overview.js';
import * as settings from './settings.js';
import * as help from './pages/help.js';
import * as reference from './reference.js';
import * as map from './pages/cluster.js';
import * as volumes from './volumes.js';
import * as images from './images.js';
import * as targets from './pages/targets.js';
import * as live from './live.js';
import * as events from './pages/events.js';
import { guide, nextStepLink, watchGuide } from './pages/guide.js';
import { confirmIdentity, signInAgain } from './pages/reentry.js';
import { detailPages, featurePages } from './pages/index.js';
import { offerOneTime } from './pages/first-sign-in.js';
import { codeField } from './pages/two-factor.js';

const allPages = [
  { path: 'overview', name: 'Overview', key: 'o', icon: 'M4 4h6v9H4zM14 4h6v4h-6zM14 12h6v8h-6zM4 17h6v3H4z', show: overview.show },
  { path: 'map', name: 'Cluster', key: 'c', icon: 'M12 3v6M12 15v6M5 12h14M3 12a2 2 0 1 0 4 0 2 2 0 1 0-4 0M17 12a2 2 0 1 0 4 0 2 2 0 1 0-4 0M10 3h4v4h-4zM10 17h4v4h-4z', show: map.show },
  { path: 'volumes', name: 'Volumes', key: 'v', icon: 'M4 6c0-4 16-4 16 0s-16 4-16 0v6c0 4 16 4 16 0V6M4 12v6c0 4 16 4 16 0v-6', show: volumes.show },
  { path: 'images', name: 'Images', key: 'i', icon: 'M4 4h16v6H4zM4 14h16v6H4zM8 7h.1M8 17h.1', show: images.show },
  { path: 'targets', name: 'Targets', key: 't', icon: 'M12 3a9 9 0 1 0 0 18 9 9 0 1 0 0-18M12 8a4 4 0 1 0 0 8 4 4 0 1 0 0-8M12 12h.1', show: targets.show },
  { path: 'live', name: 'Live', key: 'l', icon: 'M3 12h4l3-8 4 16 3-8h4', show: live.show },
  { path: 'events', name: 'Events', key: 'e', icon: 'M8 6h12M8 12h12M8 18h12M4 6h.1M4 12h.1M4 18h.1', show: events.show },
  { path: 'settings', name: 'Settings', key: 's', minor: true, icon: 'M4 7h9M19 7h1M4 17h1M11 17h9M13 7a3 3 0 1 0 6 0 3 3 0 1 0-6 0M5 17a3 3 0 1 0 6 0 3 3 0 1 0-6 0', show: settings.show },
  { path: 'api', name: 'API', key: 'p', minor: true, icon: 'M8 7l-5 5 5 5M16 7l5 5-5 5M13.5 5l-3 14', show: reference.show },
  { path: 'help', name: 'Help', key: 'h', minor: true, icon: 'M12 3a9 9 0 1 0 0 18 9 9 0 1 0 0-18M9.5 9.5a2.5 2.5 0 1 1 3.5 2.3c-.7.4-1 .9-1 1.7M12 17h.1', show: help.show },
];
for (const page of featurePages) allPages.splice(allPages.findIndex((p) => p.path === page.after) + 1, 0, page);

const onPhoneBar = ['overview', 'volumes', 'images', 'targets', 'protection']; // the others are under More

let pages = []; // those that the user's role sees
let leave = null; // ends the page that is shown
let signedIn = null; // ends with the session
let frame = null;

function icon(path) {
  return h('svg', { viewBox: '0 0 24 24', class: 'icon', 'aria-hidden': 'true' }, h('path', { d: path }));
}

function present() {
  const path = location.hash.replace(/^#\/?/, '').split('?')[0];
  return [...pages, ...detailPages].find((p) => p.path === path) || pages[0];
}

function navigate() {
  if (!session.user) return;
  leave?.abort();
  leave = new AbortController();
  for (const d of document.querySelectorAll('dialog')) d.close();
  const page = present();
  document.title = `${page.name} – Lunar`;
  for (const a of frame.nav.querySelectorAll('a[data-path]')) {
    if (a.dataset.path === page.path) a.setAttribute('aria-current', 'page');
    else a.removeAttribute('aria-current');
  }
  fill(frame.main, h('h1', { tabindex: -1 }, page.name));
  page.show(frame.main, leave.signal, pages);
  window.scrollTo(0, 0);
  if (parameter('new')) {
    history.replaceState(null, '', `#/${page.path}`); // a reload does not open the form again
    pressNew(frame.main, leave.signal);
  }
}

// pressNew presses a page's button for a new object, as soon as it has one.
function pressNew(main, signal) {
  const press = () => {
    const found = main.querySelector('[data-key=new]');
    if (found) observer.disconnect();
    found?.click();
  };
  const observer = new MutationObserver(press);
  observer.observe(main, { childList: true, subtree: true });
  signal.addEventListener('abort', () => observer.disconnect());
  press();
}

function pageLink(p) {
  const kinds = [p.minor && 'minor', onPhoneBar.includes(p.path) && 'on-bar'].filter(Boolean).join(' ');
  return h('a', { href: `#/${p.path}`, class: kinds, 'data-path': p.path, title: `g ${p.key}` }, icon(p.icon), h('span', {}, p.name));
}

function morePages() {
  dialog('More', () => h('div', { class: 'more-pages' }, pages.filter((p) => !onPhoneBar.includes(p.path)).map(pageLink)));
}

function build() {
  const next = h('div', { class: 'next' });
  const more = h('button', { type: 'button', class: 'more', onclick: morePages }, icon('M4 7h16M4 12h16M4 17h16'), 'More');
  const nav = h('nav', { 'aria-label': 'Pages' }, pages.map(pageLink), more, next);
  const main = h('main', { id: 'main' });
  const state = h('span', { class: 'link' });
  const cluster = h('a', { class: 'cluster', href: '#/overview' });
  const who = h('span', { class: 'who' }, session.user, h('small', {}, session.role));
  const banner = h('div', { class: 'banner', role: 'alert', hidden: true });
  frame = { nav, next, main, state, cluster, banner };
  fill(document.body,
    h('a', { class: 'skip', href: '#main', onclick: (e) => { e.preventDefault(); main.querySelector('h1')?.focus(); } }, 'Skip to content'),
    h('div', { class: 'top' }, h('span', { class: 'brand' }, icon('M20 14.5A8.5 8.5 0 1 1 9.5 4a7 7 0 0 0 10.5 10.5z'), h('span', {}, 'Lunar')), cluster, h('span', { class: 'space' }),
      h('button', { type: 'button', class: 'button find', onclick: () => searchAll(pages), 'aria-label': 'Search everything' },
        icon('M11 4a7 7 0 1 0 0 14 7 7 0 1 0 0-14M16 16l5 5'), h('span', {}, 'Search'), h('kbd', {}, 'Ctrl K')),
      state, who,
      h('button', { type: 'button', class: 'button quiet', onclick: leaveConsole }, 'Sign out')),
    banner, nav, main);
  showConnection();
}

async function leaveConsole() {
  leave?.abort();
  const confirmed = (work) => work.then(() => true, () => false);
  if (await confirmed(signOut())) {
    showSignIn();
    return;
  }
  const notice = h('span', {}, 'The node cannot be reached. This browser ends the session there as soon as it can, ' +
    'and will not use it again. Otherwise the session expires after 30 minutes.');
  showSignIn(notice);
  do await sleep(link.delay());
  while (!(await confirmed(finishSignOut())));
  fill(notice, 'You are signed out.');
}

// showConnection shows whether the page's data is current.
function showConnection() {
  if (!frame) return;
  document.body.classList.toggle('stale', !link.up);
  fill(frame.state, h('i', { class: link.up ? 'dot good' : 'dot bad' }), link.up ? session.node : 'no connection');
  frame.banner.hidden = link.up;
  if (!link.up) {
    fill(frame.banner, h('span', {}, h('strong', {}, `No connection to ${session.node} since ${when(link.since)}.`), ' The data shown is from that time; the page reconnects automatically. Other nodes may also have a ' +
      'console. If the node has a new certificate, reload the page.'),
      h('button', { type: 'button', class: 'button', onclick: () => link.now() }, 'Retry now'));
  }
}
link.addEventListener('change', () => {
  showConnection();
  if (link.up) toast(`Reconnected to ${session.node}`, 'good');
});

function showSignIn(why) {
  leave?.abort();
  signedIn?.abort();
  frame = null;
  for (const d of document.querySelectorAll('dialog')) d.close();
  document.title = 'Sign in – Lunar';
  document.body.classList.remove('stale');
  const problems = h('div', { 'aria-live': 'assertive' }, why ? h('p', { class: 'notice' }, why) : null);
  const user = h('input', { id: 'user', name: 'user', autocomplete: 'username', required: true, autocapitalize: 'none', spellcheck: 'false' });
  const password = h('input', { id: 'password', name: 'password', type: 'password', autocomplete: 'current-password', required: true });
  const code = codeField();
  const go = h('button', { class: 'button primary', type: 'submit' }, 'Sign in');
  const form = h('form', { class: 'signin', onsubmit: async (e) => {
    e.preventDefault();
    go.disabled = true;
    go.textContent = 'Signing in …';
    try {
      await signIn(user.value.trim(), password.value, code.input.value);
      begin();
    } catch (err) {
      fill(problems, problem(err));
      password.select();
      code.revealFor(err);
    } finally {
      go.disabled = false;
      go.textContent = 'Sign in';
    }
  } }, h('div', { class: 'mark' }, icon('M20 14.5A8.5 8.5 0 1 1 9.5 4a7 7 0 0 0 10.5 10.5z')), h('h1', {}, 'Lunar'), h('p', { class: 'about' }, 'Storage console'),
  h('label', { for: 'user' }, 'Name'), user, h('label', { for: 'password' }, 'Password'), password, code.el, problems, go,
  h('button', { type: 'button', class: 'button quiet', onclick: () => offerOneTime(begin, true).catch((e) => fill(problems, problem(e))) }, 'Use a one-time password'),
  h('small', {}, 'Root can also add a user on a node: ', h('code', {}, 'lunarctl web user add NAME --role admin')));
  fill(document.body, h('main', { class: 'door' }, form));
  user.focus();
  offerOneTime(begin, false).catch(() => { /* the button offers it too */ });
  signInOptions().then(({ url, refusal }) => {
    if (url) go.after(h('a', { class: 'button', href: url }, 'Use single sign-on'));
    if (refusal) fill(problems, problem({ message: refusal }));
  }, () => { /* the password form works without it */ });
}

function begin() {
  pages = allPages.filter((p) => !p.adminOnly || admin());
  build();
  signedIn = new AbortController();
  watchHealth(signedIn.signal);
  watchGuide(signedIn.signal);
  navigate();
}

health.addEventListener('change', () => {
  const { text, tone } = summary();
  fill(frame.cluster, h('i', { class: `dot ${tone}` }), text);
});

guide.addEventListener('change', () => frame && refill(frame.next, nextStepLink()));

let prefix = 0; // when g was pressed
addEventListener('keydown', (e) => {
  if (session.user && (e.ctrlKey || e.metaKey) && e.key === 'k') {
    e.preventDefault();
    if (!document.querySelector('dialog')) searchAll(pages);
  }
  if (!session.user || e.ctrlKey || e.metaKey || e.altKey || e.target.closest?.('input, select, textarea, dialog')) return;
  const page = Date.now() - prefix < 1500 && pages.find((p) => p.key === e.key);
  prefix = 0;
  if (page) location.hash = `#/${page.path}`;
  else if (e.key === 'g') prefix = Date.now();
  else if (e.key === '/') document.querySelector('input[type=search]')?.focus();
  else if (e.key === 'n') document.querySelector('[data-key=new]')?.click();
  else if (e.key === '?') location.hash = '#/help';
  else return;
  e.preventDefault();
});

addEventListener('hashchange', navigate);
addEventListener('click', (e) => { // a link to the present address sends no hashchange
  if (e.target.closest('dialog a')?.hash === location.hash) navigate();
});
addEventListener('online', () => link.now());
whenAskedToReauthenticate(confirmIdentity);
whenSignedOut(async (user, why) => {
  if (!why && document.querySelector('dialog form') && await signInAgain(user)) return;
  showSignIn(why ?? 'The session has ended. Sign in again.');
  if (session.user) begin(); // somebody else has signed in, in another tab
});

async function start() {
  for (;;) {
    try {
      if (await resume()) begin();
      else showSignIn();
      return;
    } catch (e) {
      fill(document.body, h('main', { class: 'door' }, h('div', { class: 'signin' }, e instanceof Refusal ? problem(e) : h('p', { class: 'problem', role: 'alert' }, 'This node is not responding. Retrying automatically.'))));
      await sleep(link.delay());
    }
  }
}
settings.theme();
start();
