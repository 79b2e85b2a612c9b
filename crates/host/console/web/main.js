/** The frame of the console: login, navigation, and the polling of the cluster and the open view. */

import { Referral, cancelReads, forgetLogin, get, hasLogin, logIn, logOut } from './api.js';
import { discardDialogs } from './dialog.js';
import { byId, h, s, update } from './dom.js';
import { time } from './format.js';
import { healthOf } from './health.js';
import { host } from './host.js';
import { state } from './state.js';
import { SECTIONS } from './views.js';
import { button, field, form, link, muted, note, notice, row, sign, tabs } from './widgets.js';

const POLL_MS = 2_000;
/** Pause between requests of a hidden tab. They keep its token valid. */
const HIDDEN_POLL_MS = 60_000;
/** Time after which the member counts as unreachable. */
const STATUS_MS_MAX = 6_000;

/** Repeats a load, one at a time. */
class Poller {
  /** @type {import('./api.js').ApiError|null} */ error = null;
  hasLoaded = false;
  #timer = 0;
  #isLoading = false;
  #isDue = false;
  #isStopped = false;

  /** @param {() => Promise<unknown>|undefined} load */
  constructor(load, everyMs = POLL_MS) {
    this.load = load;
    this.everyMs = everyMs;
  }

  async run() {
    clearTimeout(this.#timer);
    this.#isDue = this.#isLoading;
    if (this.#isLoading || this.#isStopped) return;
    this.#isLoading = true;
    try {
      await this.load();
      this.error = null;
      this.hasLoaded = true;
    } catch (/** @type {any} */ error) {
      this.error = error;
    }
    this.#isLoading = false;
    // Each refusal is a line in the audit log.
    const isRefused = [401, 403].includes(this.error?.status ?? 0);
    if (this.#isDue || !isRefused)
      this.#timer = setTimeout(
        () => this.run(),
        this.#isDue ? 0 : document.hidden ? HIDDEN_POLL_MS : this.everyMs,
      );
    draw();
  }

  stop() {
    this.#isStopped = true;
  }
}

const status = new Poller(async () => {
  await host.load?.();
  state.cluster = await get('/cluster', {}, { signal: AbortSignal.timeout(STATUS_MS_MAX) });
  if (!state.cluster.login.required) forgetLogin();
  if (!open && !login.isWanted) navigate();
});
/** @type {{name:string, title:string, view:import('./views.js').OpenView, poller:Poller}|null} */
let open = null;
const login = { isWanted: false, failure: '', logoutFailure: '' };

function close() {
  open?.poller.stop();
  open?.view.close?.();
  open = null;
  cancelReads();
}

function navigate() {
  if (!state.cluster) return;
  const [wanted, query] = location.hash.slice(1).split('?');
  const views = SECTIONS.flatMap(({ views }) => views);
  const { name, title, create } = views.find(({ name }) => name === wanted) ?? views[0];
  if (open && open.name !== name) {
    byId('view').replaceChildren();
    byId('view').focus();
    scrollTo(0, 0);
  }
  close();
  const view = create(Object.fromEntries(new URLSearchParams(query)));
  open = { name, title, view, poller: new Poller(() => load(view), view.everyMs) };
  open.poller.run();
  draw();
  document.querySelector('#side [aria-current]')?.scrollIntoView({ block: 'nearest', inline: 'center' });
}

/**
 * Loads a view, or opens it at the first group if only that has its data. The login stays with this origin.
 * @param {import('./views.js').OpenView} view
 */
async function load(view) {
  try {
    await view.load?.();
  } catch (error) {
    // The administration also manages the members of this group, so it only offers links.
    const leaves = open?.view === view && open.name !== 'admin';
    if (leaves && error instanceof Referral && error.endpoints.length)
      location.replace(viewAt(error.endpoints[0]));
    throw error;
  }
}

/** @param {string} endpoint */
const viewAt = (endpoint) => `${endpoint}/ui/${location.hash}`;

function draw() {
  if (status.error?.status === 401 || login.isWanted) return drawLogin();
  const health = open && !status.error && healthOf(state.cluster);
  document.title = [
    health && health.tone !== 'good' && health.word,
    open?.title,
    state.cluster?.cluster,
    'Synod',
  ]
    .filter(Boolean)
    .join(' · ');
  update(byId('side'), brand(), open && navigation(), open && account());
  const error = !status.error && open?.poller.error;
  update(
    byId('top'),
    host.bar?.(),
    sectionTabs(),
    h(
      'div',
      { role: 'status', key: 'notices', class: 'stack' },
      status.error && disconnected(status.error),
      health &&
        health.tone !== 'good' &&
        open?.name !== 'cluster' &&
        notice(
          health.tone,
          `${health.word}: ${health.rest}.`,
          health.tone === 'bad' &&
            `This is the view of ${state.cluster['view-of'].name}, which may be stale. `,
          link('#cluster', 'Show the remedy'),
        ),
      error instanceof Referral
        ? notice('warning', error.message, row(...error.endpoints.map((url) => link(viewAt(url), url))))
        : error && notice('bad', error.message, open?.poller.hasLoaded && 'The data below may be outdated.'),
    ),
  );
  const isLoading = !!open && !open.poller.hasLoaded && !open.poller.error;
  byId('view').ariaBusy = String(isLoading);
  byId('view').classList.toggle('outdated', !!status.error);
  update(
    byId('view'),
    ...(open?.view.draw() ?? []),
    isLoading && h('p', { class: 'slow-start muted', key: 'loading' }, 'Loading…'),
  );
}

function brand() {
  return h(
    'a',
    { class: 'brand', href: '#cluster' },
    h('img', { src: 'icon.svg', alt: '', width: 32, height: 32 }),
    h('span', {}, h('strong', {}, 'Synod'), open && muted(state.cluster.cluster)),
  );
}

function navigation() {
  const links = SECTIONS.map(({ title, icon, views }) =>
    h(
      'a',
      { href: `#${views[0].name}`, 'aria-current': views.some(isOpen) && 'page' },
      s('svg', { viewBox: '0 0 20 20', 'aria-hidden': 'true' }, s('path', { d: icon })),
      title,
    ),
  );
  return h('nav', { 'aria-label': 'Sections' }, ...links);
}

function sectionTabs() {
  const section = SECTIONS.find(({ views }) => views.some(isOpen));
  if (!section || section.views.length === 1) return null;
  return tabs(
    section.title,
    section.views.map((view) => [view.title, `#${view.name}`, isOpen(view)]),
  );
}

/** @param {{name:string}} view */
const isOpen = ({ name }) => name === open?.name;

function account() {
  const {
    login: { required, user },
    'view-of': viewer,
  } = state.cluster;
  const changeUser = () => {
    logOut((reason) => {
      login.logoutFailure = reason;
      draw();
    });
    login.isWanted = true;
    draw();
  };
  return h(
    'div',
    { class: 'account' },
    row(
      sign(status.error ? 'bad' : healthOf(state.cluster).tone),
      h('span', { id: 'viewer' }, `View of ${viewer.name}`),
    ),
    required && row(muted(user), button(hasLogin() ? 'Log out' : 'Log in', changeUser)),
  );
}

/** Offers the consoles of the other members. @param {Error} error */
function disconnected(error) {
  if (!state.cluster) return notice('bad', error.message, 'The console keeps trying.');
  const { members, 'view-of': viewer, 'time-ms': last } = state.cluster;
  const others = members.filter(({ id, clients }) => id !== viewer.id && clients);
  return notice(
    'bad',
    error.message,
    `All below is outdated: it is the view of ${viewer.name} at ${time(last)}.`,
    row(...others.map(({ name, clients }) => link(`//${clients}/ui/`, `Console of ${name}`))),
  );
}

function drawLogin() {
  if (open) close();
  discardDialogs();
  const submit = async (/** @type {Record<string, string>} */ { user, password }) => {
    login.failure = await logIn(user, password).then(
      () => '',
      (error) => error.message,
    );
    if (login.failure) return draw();
    login.isWanted = false;
    status.run();
  };
  document.title = 'Log in · Synod';
  byId('view').ariaBusy = 'false';
  update(byId('side'), brand());
  update(byId('top'));
  update(
    byId('view'),
    form(
      'card login',
      submit,
      h('h1', {}, 'Log in'),
      note('Use a user of this cluster. The console has that user’s permissions.'),
      !isSecureContext &&
        notice('warning', 'This connection has no TLS.', 'Others in the network can read your password.'),
      field({ name: 'user', label: 'User', required: true, autocomplete: 'username' }),
      field({ name: 'password', label: 'Password', type: 'password', autocomplete: 'current-password' }),
      h('div', { role: 'alert' }, login.failure && notice('bad', login.failure)),
      h('button', { class: 'primary', type: 'submit' }, 'Log in'),
      // It appears at any moment, so above the fields it would move them under the pointer.
      h(
        'div',
        { role: 'status' },
        login.logoutFailure &&
          notice(
            'warning',
            'Your last login has not ended yet, so keep this page open.',
            login.logoutFailure,
          ),
      ),
    ),
  );
}

state.draw = draw;
state.refresh = () => {
  status.run();
  open?.poller.run();
};
addEventListener('hashchange', navigate);
document.addEventListener('visibilitychange', () => document.hidden || state.refresh());
status.run();
