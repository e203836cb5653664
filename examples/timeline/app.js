// A post is one JSON blob, { address, text, time, photo }, so that it can be taken down alone. A feed is another,
// { author, sequence, entries: [{ hash, time, photo }] }. Its owner's IPNS name points to the newest.

import { download, isGone, linkTo, publish, remove, resolve, upload, uploadsOf } from "./gateway.js";
import { hex, keyOfName, keysOf, sha256, unhex, utf8 } from "./keys.js";
import { prepared, typeOf } from "./photos.js";
import * as saved from "./saved.js";

const POSTS_MAX = 100; // in a feed, and on the page
const WAITING_MAX = 4; // in all tabs: without HTTP/2 a browser opens six connections to a host, so further feeds are polled
const WAIT_S = 30;
const POLL_MS = 5000;

const $ = (id) => document.getElementById(id);
const NO_STORAGE = "This page cannot use your browser's storage, so it cannot keep a key. Allow site data, or open it at its own address.";
const HASH = /^[0-9a-f]{64}$/;
const watched = new Set();
const feeds = new Map(); // by name
const following = () => saved.names("follows");
let cards = new Map(); // null while a post loads, or if it is gone
let keys;

// -- reading

const downloadJson = async (hash) => JSON.parse(new TextDecoder().decode(await download(hash)));

// The first version of this app wrote the texts into the feed, as `posts`.
async function readFeed(hash) {
  const { author, posts, entries = posts } = await downloadJson(hash);
  const hasText = (entry) => (posts ? typeof entry?.text === "string" : HASH.test(entry?.hash));
  const isEntry = (entry) => hasText(entry) && Number.isFinite(entry.time) && (entry.photo === "" || HASH.test(entry.photo));
  return { author: String(author), entries: entries.filter(isEntry).slice(0, POSTS_MAX) };
}

// Returns whether the feed has changed. A gateway cannot take this browser back behind what it has seen.
async function refresh(name, waitS = 0) {
  const shown = feeds.get(name)?.sequence ?? -1;
  const record = await resolve(name, shown, waitS);
  if (!record || record.sequence <= shown || record.sequence < saved.get(`seen.${name}`)?.sequence) return false;
  const feed = await readFeed(record.hash).catch(async (error) => ((await isGone(record.hash)) ? { entries: [] } : Promise.reject(error)));
  show(name, { ...record, ...feed });
  return true;
}

async function watch(name) {
  if (watched.has(name)) return;
  watched.add(name);
  for (let problem, waitS; following().includes(name); ) {
    const look = (turn) => refresh(name, (waitS = turn ? WAIT_S : 0));
    const place = following().indexOf(name), mayWait = saved.isLasting && place < WAITING_MAX;
    const isNew = await (mayWait ? navigator.locks.request(`timeline.wait.${place}`, { ifAvailable: true }, look) : look()).then(
      (changed) => (problem === $("problem").textContent && say(""), changed),
      (error) => say((problem = error.message)),
    );
    if (!isNew) await new Promise((done) => setTimeout(done, waitS ? POLL_MS / 10 : POLL_MS));
  }
  watched.delete(name);
}

// -- writing

// One tab at a time. Each starts from the gateway's feed and not from its own memory, so what was taken down stays down.
const changeFeed = (change) =>
  navigator.locks.request("timeline.write", async () => {
    const [record, owned] = await Promise.all([resolve(keys.name, -1, 0), uploadsOf(keys)]);
    const seen = saved.get(`seen.${keys.name}`) ?? { sequence: -1 };
    const last = record?.sequence >= seen.sequence ? record : seen;
    if (last.sequence >= 0 && !last.hash) throw new Error("The gateway does not have your newest posts. Try again.");
    const before = !last.hash || (await isGone(last.hash)) ? [] : (await readFeed(last.hash)).entries;
    const kept = [];
    for (const each of before) {
      const entry = each.text === undefined ? each : await store(each, owned);
      if (owned.has(entry.hash) || !(await isGone(entry.hash))) kept.push(entry);
    }
    const feed = { author: saved.user().author, sequence: last.sequence + 1, entries: (await change(kept)).slice(0, POSTS_MAX) };
    const hash = await upload(keys, utf8(JSON.stringify(feed)), "application/json");
    await publish(keys, hash, feed.sequence);
    show(keys.name, { ...feed, hash });
    const blobsOf = (entries) => new Set(entries.flatMap((entry) => [entry.hash, entry.photo]));
    const unused = [last.hash, ...blobsOf([...before, ...kept]).difference(blobsOf(feed.entries))];
    await Promise.allSettled(unused.filter(Boolean).map((each) => remove(keys, each)));
  });

// Uploads a post, unless an interrupted attempt did, and returns its entry.
async function store({ text, time, photo }, owned) {
  const bytes = utf8(JSON.stringify({ text, time, photo, address: keys.name })), hash = hex(await sha256(bytes));
  if (!owned?.has(hash)) await upload(keys, bytes, "application/json").catch(async (error) => (await isGone(hash)) || Promise.reject(error));
  return { hash, time, photo };
}

// -- the page. Users' text is only ever added as text.

function element(tag, properties, ...children) {
  const made = Object.assign(document.createElement(tag), properties);
  made.append(...children.filter(Boolean));
  return made;
}

function say(problem) {
  Object.assign($("problem"), { textContent: problem, hidden: !problem });
}

function show(name, feed) {
  if (feed.sequence < feeds.get(name)?.sequence) return;
  feeds.set(name, feed);
  if (!(feed.sequence < saved.get(`seen.${name}`)?.sequence)) saved.set(`seen.${name}`, { sequence: feed.sequence, hash: feed.hash });
  draw();
}

function draw() {
  $("following").replaceChildren(...following().map(followed));
  const wanted = [...feeds].filter(([name]) => name === keys?.name || following().includes(name));
  const all = wanted.flatMap(([name, { author, entries }]) => entries.map((entry) => ({ ...entry, name, author })));
  const newest = all.sort((one, other) => other.time - one.time).slice(0, POSTS_MAX).map((post) => JSON.stringify(post));
  cards = new Map(newest.map((id) => [id, cards.has(id) ? cards.get(id) : (load(id), null)]));
  $("posts").replaceChildren(...[...cards.values()].filter(Boolean));
}

async function load(id) {
  const post = JSON.parse(id);
  try {
    const { text } = await (post.text === undefined ? downloadJson(post.hash) : post);
    if (cards.has(id)) cards.set(id, card({ ...post, text: String(text) }));
    draw();
  } catch (error) {
    if (error.status === 404 || error.status === 410) return;
    say(`A post is not shown. ${error.message}`);
    setTimeout(() => cards.has(id) && load(id), POLL_MS);
  }
}

function followed(name) {
  const onclick = () => (saved.remove(`follows.${name}`), draw());
  const who = element("span", { title: name }, feeds.get(name)?.author ?? "No posts yet", element("small", {}, ` …${name.slice(-6)}`));
  return element("div", { className: "row" }, who, element("button", { onclick }, "Unfollow"));
}

function card({ name, author, hash, text, time, photo }) {
  const when = new Date(time).toLocaleString([], { month: "short", day: "numeric", hour: "numeric", minute: "2-digit" });
  const who = element("span", { title: name }, element("b", {}, author), element("small", {}, ` …${name.slice(-6)} · ${when}`));
  const link = HASH.test(hash) && element("a", { href: linkTo(hash), target: "_blank" }, "Link"); // for a report
  const onclick = busy(() => changeFeed((entries) => entries.filter((entry) => (hash ? entry.hash !== hash : entry.time !== time))));
  const top = element("div", { className: "row" }, who, link, name === keys?.name && element("button", { onclick }, "Delete"));
  const made = element("article", { className: "card" }, top, element("p", {}, text));
  if (photo) {
    download(photo).then(
      (bytes) => made.append(element("img", { alt: "Photo", src: URL.createObjectURL(new Blob([bytes], { type: typeOf(bytes) })) })),
      (error) => made.append(element("p", { role: "alert" }, `The photo is not shown. ${error.message}`)),
    );
  }
  return made;
}

// An event handler whose button is disabled while it runs.
const busy = (work) => async (event) => {
  const button = event.submitter ?? event.target;
  event.preventDefault();
  button.disabled = true;
  say("");
  await work(event.target.elements).then(() => event.target.reset?.(), (error) => say(error.message));
  button.disabled = false;
};

// Shows what is saved, which another tab may have changed.
async function showSaved() {
  const user = saved.user();
  if (user && user.secret !== keys?.secret) keys = { ...(await keysOf(unhex(user.secret))), secret: user.secret };
  [$("start").hidden, $("compose").hidden, $("own").hidden] = [!!keys, !keys, !keys];
  [$("me").textContent, $("address").value] = [user?.author ?? "", keys?.name ?? ""];
  draw();
  following().forEach(watch);
  const isBehind = (name) => name && saved.get(`seen.${name}`)?.sequence > (feeds.get(name)?.sequence ?? -1);
  await Promise.allSettled([keys?.name, ...following()].filter(isBehind).map((name) => refresh(name)));
}

$("start").onsubmit = busy(async ({ author }) => {
  const secret = crypto.getRandomValues(new Uint8Array(32));
  await keysOf(secret).catch(() => Promise.reject(new Error("This page needs HTTPS, and a browser with Ed25519.")));
  if (!saved.isLasting) throw new Error(NO_STORAGE); // posts under a key that is lost could never be deleted
  saved.addUser(hex(secret), author.value);
  await showSaved();
});

$("compose").onsubmit = busy(async ({ text, photo }) => {
  const post = { text: text.value, time: Date.now() }, bytes = photo.files.length && (await prepared(photo.files[0]));
  await changeFeed(async (entries) => [await store({ ...post, photo: bytes ? await upload(keys, bytes, typeOf(bytes)) : "" }), ...entries]);
});

$("follow").onsubmit = busy(async ({ address }) => {
  const name = address.value.trim();
  if (!keyOfName(name)) throw new Error("This is not an address. Addresses begin with k51.");
  $("people").open = false;
  saved.set(`follows.${name}`, true);
  draw();
  watch(name);
});

if (!saved.isLasting) say(NO_STORAGE);
addEventListener("storage", showSaved);
await showSaved();
if (keys) await refresh(keys.name).catch((error) => say(error.message));
if (feeds.get(keys?.name)?.entries.some((entry) => !entry.hash)) changeFeed((entries) => entries).catch(() => {}); // or with the next post
