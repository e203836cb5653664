// Writes go to the first gateway, and reads to the first that answers correctly. Nothing that is read is taken on trust.

import { hex, sha256, utf8 } from "./keys.js";
import { openRecord, signRecord } from "./records.js";

const RECORD_TYPE = "application/vnd.ipfs.ipns-record";
const BODY_BYTES_MAX = 4 << 20;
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

export const download = (hash) =>
  fromAny(async (gateway) => {
    const bytes = await body(await request(gateway, `/${hash}`));
    if (hex(await sha256(bytes)) !== hash) throw new Error("The gateway sent altered data.");
    return bytes;
  });

// A name's record, or null if it has none. Waits up to `waitS` for one with a sequence above `after`.
export const resolve = (name, after, waitS) =>
  fromAny(async (gateway) => {
    const path = `/routing/v1/ipns/${name}?after=${after}&wait=${waitS}`;
    const response = await request(gateway, path, { headers: { Accept: RECORD_TYPE } });
    return response.headers.get("Content-Type") === RECORD_TYPE ? openRecord(name, await body(response)) : null;
  });

async function token(keys, verb, hash) {
  const now = Math.floor(Date.now() / 1000);
  const tags = [["t", verb], ["x", hash], ["expiration", `${now + TOKEN_S}`], ["server", new URL(gateways[0]).hostname]];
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
  if (response.status > 501) throw new Error(`Storage is unavailable: ${response.headers.get("X-Reason") ?? response.status}.`);
  if (!response.ok) throw new Error(`The gateway says: ${response.headers.get("X-Reason") ?? response.status}.`);
  return response;
}

async function body(response) {
  let size = 0;
  const transform = (piece, output) => ((size += piece.length) > BODY_BYTES_MAX ? output.error() : output.enqueue(piece));
  return new Uint8Array(await new Response(response.body.pipeThrough(new TransformStream({ transform }))).arrayBuffer());
}
