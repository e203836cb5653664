// What the browser keeps. Tabs share it, so each fact is an item of its own, and no tab writes back an outdated copy of another.

let items = {};
export let isLasting = false;
try {
  (items = localStorage)["timeline.works"] = true;
  isLasting = true;
} catch {} // then following works until the page is closed

export const get = (name) => JSON.parse(items[`timeline.${name}`] ?? "null");
export const set = (name, value) => (items[`timeline.${name}`] = JSON.stringify(value));
export const remove = (name) => delete items[`timeline.${name}`];
export const names = (kind) => Object.keys(items).flatMap((item) => item.split(`timeline.${kind}.`).slice(1)).sort();

// No key is ever overwritten. If two tabs make one at the same moment, both take the first.
export const user = () => get(`user.${names("user")[0]}`);
export const addUser = (secret, author) => user() || set(`user.${Date.now()}.${crypto.randomUUID()}`, { secret, author });

// The first version of this app kept everything in one item.
if (items.timeline && !get("imported")) {
  const { secret, author, following, sequences } = JSON.parse(items.timeline);
  if (secret) addUser(secret, author);
  for (const name of following) set(`follows.${name}`, true);
  for (const [name, sequence] of Object.entries(sequences)) set(`seen.${name}`, { sequence });
  set("imported", true);
}
