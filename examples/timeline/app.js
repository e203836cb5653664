// A feed is one JSON blob, { author, sequence, posts: [{ text, time, photo }] }. Its owner's IPNS name points to the newest.

import { download, publish, remove, resolve, upload } from "./gateway.js";
import { hex, keyOfName, keysOf, unhex, utf8 } from "./keys.js";

const POSTS_MAX = 100; // in a feed, and on the page
const PHOTO_PIXELS_MAX = 1280;
const WAITING_MAX = 4; // without HTTP/2 a browser opens six connections to a host, so further feeds are polled
const WAIT_S = 30;
const POLL_MS = 5000;

const $ = (id) => document.getElementById(id);
const NO_STORAGE = "This page cannot use your browser's storage, so it cannot keep a key. Allow site data, or open it at its own address.";
const saved = { following: [], sequences: {} };
try {
  Object.assign(saved, JSON.parse(localStorage.timeline ?? "{}"));
} catch {
  say(NO_STORAGE);
}
const watched = new Set();
const feeds = new Map(); // by name
let cards = new Map();
let keys = saved.secret && (await keysOf(unhex(saved.secret)));

// Returns whether it worked.
function save() {
  try {
    return Boolean((localStorage.timeline = JSON.stringify(saved)));
  } catch {
    return say(NO_STORAGE);
  }
}

// -- reading

// Returns whether the feed has changed. A gateway cannot take this browser back behind what it has seen.
async function refresh(name, waitS = 0) {
  const shown = feeds.get(name)?.sequence ?? -1;
  const record = await resolve(name, shown, waitS);
  if (!record || record.sequence <= shown || record.sequence < saved.sequences[name]) return false;
  const { author, posts } = JSON.parse(new TextDecoder().decode(await download(record.hash)));
  const isPost = (post) => typeof post?.text === "string" && Number.isFinite(post.time) && /^([0-9a-f]{64})?$/.test(post.photo);
  show(name, { ...record, author: String(author), posts: posts.filter(isPost).slice(0, POSTS_MAX) });
  return true;
}

async function watch(name) {
  const waitS = saved.following.indexOf(name) < WAITING_MAX ? WAIT_S : 0;
  if (watched.has(name)) return;
  watched.add(name);
  for (let problem; saved.following.includes(name); ) {
    const isNew = await refresh(name, waitS).then(
      (changed) => (problem === $("problem").textContent && say(""), changed),
      (error) => say((problem = error.message)),
    );
    if (!isNew) await new Promise((done) => setTimeout(done, waitS ? POLL_MS / 10 : POLL_MS));
  }
  watched.delete(name);
}

// -- writing

async function changeFeed(change) {
  await refresh(keys.name); // another tab may have posted
  const before = feeds.get(keys.name) ?? { sequence: -1, posts: [] };
  if (before.sequence < saved.sequences[keys.name]) throw new Error("The gateway does not have your newest posts. Try again.");
  const feed = { author: saved.author, sequence: before.sequence + 1, posts: change(before.posts).slice(0, POSTS_MAX) };
  const hash = await upload(keys, utf8(JSON.stringify(feed)), "application/json");
  await publish(keys, hash, feed.sequence);
  show(keys.name, { ...feed, hash });
  const unused = [before.hash, ...before.posts.map((post) => post.photo)];
  const deletions = unused.filter((each) => each && !feed.posts.some((post) => post.photo === each)).map((each) => remove(keys, each));
  await Promise.allSettled(deletions); // they only free quota
}

// Scaling also drops the photo's metadata, such as its location.
async function scaled(file) {
  const image = await createImageBitmap(file).catch(() => Promise.reject(new Error("This file is not a photo.")));
  const scale = Math.min(1, PHOTO_PIXELS_MAX / Math.max(image.width, image.height));
  const canvas = new OffscreenCanvas(Math.ceil(image.width * scale), Math.ceil(image.height * scale));
  canvas.getContext("2d").drawImage(image, 0, 0, canvas.width, canvas.height);
  return new Uint8Array(await (await canvas.convertToBlob({ type: "image/jpeg", quality: 0.8 })).arrayBuffer());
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
  saved.sequences[name] = feed.sequence;
  save();
  draw();
}

function draw() {
  $("following").replaceChildren(...saved.following.map(followed));
  const wanted = [...feeds].filter(([name]) => name === keys?.name || saved.following.includes(name));
  const all = wanted.flatMap(([name, { author, posts }]) => posts.map((post) => ({ ...post, name, author })));
  const newest = all.sort((one, other) => other.time - one.time).slice(0, POSTS_MAX);
  cards = new Map(newest.map((post) => [JSON.stringify(post), cards.get(JSON.stringify(post)) ?? card(post)]));
  $("posts").replaceChildren(...cards.values());
}

function followed(name) {
  const onclick = () => ((saved.following = saved.following.filter((each) => each !== name)), save(), draw());
  const who = element("span", { title: name }, feeds.get(name)?.author ?? "No posts yet", element("small", {}, ` …${name.slice(-6)}`));
  return element("div", { className: "row" }, who, element("button", { onclick }, "Unfollow"));
}

function card({ name, author, text, time, photo }) {
  const when = new Date(time).toLocaleString([], { month: "short", day: "numeric", hour: "numeric", minute: "2-digit" });
  const who = element("span", { title: name }, element("b", {}, author), element("small", {}, ` …${name.slice(-6)} · ${when}`));
  const onclick = busy(() => changeFeed((posts) => posts.filter((post) => post.time !== time)));
  const top = element("div", { className: "row" }, who, name === keys?.name && element("button", { onclick }, "Delete"));
  const made = element("article", { className: "card" }, top, element("p", {}, text));
  if (photo) {
    download(photo).then(
      (bytes) => made.append(element("img", { alt: "Photo", src: URL.createObjectURL(new Blob([bytes], { type: "image/jpeg" })) })),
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

function showUser() {
  [$("start").hidden, $("compose").hidden, $("own").hidden] = [!!keys, !keys, !keys];
  [$("me").textContent, $("address").value] = [saved.author ?? "", keys?.name ?? ""];
}

$("start").onsubmit = busy(async ({ author }) => {
  const secret = crypto.getRandomValues(new Uint8Array(32));
  keys = await keysOf(secret).catch(() => Promise.reject(new Error("This page needs HTTPS, and a browser with Ed25519.")));
  Object.assign(saved, { secret: hex(secret), author: author.value });
  if (!save()) keys = saved.secret = saved.author = undefined; // posts under a key that is lost could never be deleted
  showUser();
});

$("compose").onsubmit = busy(async ({ text, photo }) => {
  const hash = photo.files.length ? await upload(keys, await scaled(photo.files[0]), "image/jpeg") : "";
  await changeFeed((posts) => [{ text: text.value, time: Date.now(), photo: hash }, ...posts]);
});

$("follow").onsubmit = busy(async ({ address }) => {
  const name = address.value.trim();
  if (!keyOfName(name)) throw new Error("This is not an address. Addresses begin with k51.");
  $("people").open = false;
  if (saved.following.includes(name)) return;
  saved.following.push(name);
  save();
  draw();
  watch(name);
});

showUser();
draw();
saved.following.forEach(watch);
if (keys) refresh(keys.name).catch((error) => say(error.message));
