// Writes go to the first gateway, and reads to the first that answers correctly. Nothing that is read is taken on trust.

import { hex, sha256, utf8 } from "./keys.js";
import { openRecord, signRecord } from "./records.js";

const RECORD_TYPE = "application/vnd.ipfs.ipns-record";
export const BODY_BYTES_MAX = 4 << 20;
const TOKEN_S = 600;
const TIMEOUT_S = 60;

// ?gateway=URL, once or more; otherwise the gateway that serves this page.
const named = new URLSearchParams(location.search).getAll("gateway");
const gateways = named.length ? named : [location.origin.replace(/\/\/[^.]+\.ip[fn]s\./, "//")];

export async function upload(keys, bytes, type) {
  const hash = hex(await sha256(bytes));
  const headers = { Authorization: await token(keys, "upload", hash), "Content-Type": type };
  await request(gateways[0], "/upload", { method: "PUT", headers, body: bytes });
  return hash;
}

export async function remove(keys, hash) {
  await request(gateways[0], `/${hash}`, { method: "DELETE", headers: { Authorization: await token(keys, "delete", hash) } });
}

export async function publish(keys, hash, sequence) {
  const body = await signRecord(keys, hash, sequence);
  await request(gateways[0], `/routing/v1/ipns/${keys.name}`, { method: "PUT", headers: { "Content-Type": RECORD_TYPE }, body });
}

export const linkTo = (hash) => new URL(`/${hash}`, gateways[0]).href;

export async function uploadsOf(keys) {
  return new Set((await (await request(gateways[0], `/list/${keys.name}`)).json()).map((blob) => blob.sha256));
}

// Whether it was taken down or deleted. A blob that is only not found may come back.
export const isGone = (hash) =>
  request(gateways[0], `/${hash}`, { method: "HEAD", cache: "no-store" }).then(
    () => false,
    (error) => error.status === 410 || (error.status === 404 && error.message.includes("was deleted")),
  );

export const download = (hash) =>
  fromAny(async (gateway) => {
    const bytes = await body(await request(gateway, `/${hash}`, { cache: "no-cache" })); // it may have been taken down
    if (hex(await sha256(bytes)) !== hash) throw new Error("The gateway sent altered data.");
    return bytes;
  });

// A name's record, or null if it has none. Waits up to `waitS` for one with a sequence above `after`.
export const resolve = (name, after, waitS) =>
  fromAny(async (gateway) => {
    const path = `/routing/v1/ipns/${name}?after=${after}&wait=${waitS}`;
    const response = await request(gateway, path, { headers: { Accept: RECORD_TYPE }, cache: "no-store" });
    return response.headers.get("Content-Type") === RECORD_TYPE ? openRecord(name, await body(response)) : null;
  });

async function token(keys, verb, hash) {
  const now = Math.floor(Date.now() / 1000);
  const tags = [["t", verb], ["x", hash], ["expiration", `${now + TOKEN_S}`], ["server", new URL(gateways[0]).hostname], keys.nameTag];
  const event = { pubkey: keys.nostrKey, created_at: now, kind: 24242, tags, content: `Timeline: ${verb}` };
  const id = await sha256(utf8(JSON.stringify([0, ...Object.values(event)])));
  return "Nostr " + btoa(JSON.stringify({ ...event, id: hex(id), sig: hex(await keys.signEvent(id)) }));
}

async function fromAny(read) {
  let problem;
  for (const gateway of gateways) {
    try {
      return await read(gateway);
    } catch (error) {
      problem = error;
    }
  }
  throw problem;
}

async function request(gateway, path, options) {
  const response = await fetch(new URL(path, gateway), { ...options, signal: AbortSignal.timeout(1000 * TIMEOUT_S) }).catch(() => {
    throw new Error(`The gateway ${gateway} does not answer.`);
  });
  if (response.ok) return response;
  const { status } = response, reason = response.headers.get("X-Reason") ?? status;
  throw Object.assign(new Error(`${status > 501 ? "Storage is unavailable" : "The gateway says"}: ${reason}.`), { status });
}

async function body(response) {
  let size = 0;
  const transform = (piece, output) => ((size += piece.length) > BODY_BYTES_MAX ? output.error() : output.enqueue(piece));
  return new Uint8Array(await new Response(response.body.pipeThrough(new TransformStream({ transform }))).arrayBuffer());
}
