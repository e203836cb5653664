// Unmodified Blossom and IPFS clients, bundled for a browser. They get only the gateways that the test passes.

import { withHTTP } from "@helia/http";
import { createVerifiedFetchWithHelia } from "@helia/verified-fetch";
import { generateKeyPair } from "@libp2p/crypto/keys";
import * as sdk from "blossom-client-sdk";
import { createHeliaLight } from "helia";
import { createIPNSRecord, marshalIPNSRecord } from "ipns";
import { base36 } from "multiformats/bases/base36";
import * as nostr from "nostr-tools/nipb7";
import { finalizeEvent, generateSecretKey, getPublicKey } from "nostr-tools/pure";

const secret = generateSecretKey(), key = getPublicKey(secret), signer = async (draft) => finalizeEvent(draft, secret);
const textBlob = (text) => new Blob([text], { type: "text/plain" });

const LIBRARIES = {
  "nostr-tools": { ...nostr, options: (make, auth = true) => ({ auth, onAuth: (_, hash) => make(signer, hash) }) },
  "blossom-client-sdk": { ...sdk, ...sdk.Actions, options: (make) => ({ onAuth: (_, hash) => make(signer, hash) }) },
};

window.useBlossom = async (name, gateway, other, text) => {
  const library = LIBRARIES[name], hashes = async () => (await library.listBlobs(gateway, key)).map((each) => each.sha256);
  const { sha256 } = await library.uploadBlob(gateway, textBlob(text), library.options(library.createUploadAuth));
  const [listed, read] = [await hashes(), await (await library.downloadBlob(other, sha256)).text()];
  await library.deleteBlob(gateway, sha256, library.options(library.createDeleteAuth));
  return { listed, isSame: read === text, left: await hashes(), isServed: await library.hasBlob(gateway, sha256) };
};

window.publishName = async (gateway, text) => {
  const { cid } = await nostr.uploadBlob(gateway, textBlob(text), LIBRARIES["nostr-tools"].options(nostr.createUploadAuth));
  const pair = await generateKeyPair("Ed25519"), name = pair.publicKey.toCID().toString(base36);
  const body = marshalIPNSRecord(await createIPNSRecord(pair, `/ipfs/${cid}`, 0, 3_600_000));
  const headers = { "Content-Type": "application/vnd.ipfs.ipns-record" };
  const response = await fetch(`${gateway}/routing/v1/ipns/${name}`, { method: "PUT", headers, body });
  if (!response.ok) throw new Error(await response.text());
  return name;
};

window.readVerified = async (gateway, name) => {
  const options = { delegatedRouters: [gateway], recursiveGateways: [gateway], allowLocal: true, allowInsecure: true };
  const verifiedFetch = await createVerifiedFetchWithHelia(await withHTTP(createHeliaLight(), options).start());
  return (await verifiedFetch(`ipns://${name}`)).text();
};
