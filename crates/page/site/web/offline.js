/**
 * Service worker: keeps the site's files, so that it opens without a network.
 *
 * All files are of one version. After a change of the site, a browser fetches the new files in the background
 * and shows them at the next visit or reload, unless another page of the old version is open. A host may
 * serve old and new files together for some minutes. Then their hashes differ from those in `FILES`, and the
 * browser tries again later.
 *
 * `build.sh` adds the constants `VERSION` and `FILES`.
 */

// Sites on one host share their caches.
const CACHES = `synod ${registration.scope} `;

addEventListener('install', (event) => {
  const files = Object.entries(FILES).map(
    ([file, integrity]) => new Request(file, { cache: 'no-cache', integrity }),
  );
  event.waitUntil(caches.open(CACHES + VERSION).then((cache) => cache.addAll(files)));
});

addEventListener('activate', (event) => {
  const isOld = (name) => name.startsWith(CACHES) && name !== CACHES + VERSION;
  event.waitUntil(
    caches.keys().then((names) => Promise.all(names.filter(isOld).map((name) => caches.delete(name)))),
  );
});

// Some hosts redirect `install.html` to `install`. Browsers do not show a page that was stored from a
// redirected answer, so a copy without this mark is returned.
const plain = (response) => (response.redirected ? new Response(response.body, response) : response);

async function answer(request) {
  // A reloaded page is never closed in between, and would keep the old version for ever. So the new version
  // starts first, and then the page loads again.
  if (request.mode === 'navigate' && registration.waiting && (await clients.matchAll()).length < 2) {
    registration.waiting.postMessage('start');
    return new Response('', { headers: { refresh: '0' } });
  }
  const cache = await caches.open(CACHES + VERSION),
    kept = await cache.match(request, { ignoreSearch: true });
  return kept ? plain(kept) : fetch(request);
}

addEventListener('fetch', (event) => event.respondWith(answer(event.request)));
addEventListener('message', () => skipWaiting());
