// A service worker, so that a film seeks and a large file is saved without being in memory. It has no key and reads nothing:
// it hands each request for /open/stream/NAME to the reader's page that made NAME up (reader.js).

const ANSWER_MS = 30_000;

addEventListener("install", () => skipWaiting());
addEventListener("message", (event) => event.waitUntil(clients.claim()));
addEventListener("fetch", (event) => {
  const { pathname } = new URL(event.request.url);
  if (pathname.startsWith("/open/stream/")) event.respondWith(answer(pathname, event.request.headers.get("Range")));
});

const heard = (port) => new Promise((resolve) => (port.onmessage = ({ data }) => resolve(data)));

async function answer(address, range) {
  const asked = (await clients.matchAll()).map(async (page) => {
    const { port1: port, port2 } = new MessageChannel();
    page.postMessage({ address, range }, [port2]);
    return { port, head: await heard(port) };
  });
  const found = await Promise.race([...asked, new Promise((resolve) => setTimeout(resolve, ANSWER_MS))]);
  if (!found) return new Response("The page that opened this is closed.", { status: 404 });
  const { port, head } = found;
  const pull = async (stream) => {
    port.postMessage("more");
    const { value, done, error } = await heard(port);
    if (error) stream.error(new Error(error));
    else if (done) stream.close();
    else stream.enqueue(value);
  };
  return new Response(new ReadableStream({ pull, cancel: () => port.close() }), head);
}
