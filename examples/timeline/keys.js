// A user's two keys, from one secret: Ed25519 is the address and signs the feed's IPNS record, and Nostr's signs uploads for it.

export const hex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
export const unhex = (text) => Uint8Array.from(text.match(/../g) ?? [], (pair) => parseInt(pair, 16));
export const utf8 = (text) => new TextEncoder().encode(text);
export const join = (...parts) => Uint8Array.from(parts.flatMap((part) => [...part]));
export const sha256 = async (bytes) => new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));

const number = (bytes) => BigInt("0x" + hex(bytes));
const bytes32 = (value) => unhex(value.toString(16).padStart(64, "0"));
const NAME_PREFIX = "0172002408011220"; // a CID that holds an Ed25519 key
const PKCS8_PREFIX = "302e020100300506032b657004220420";

export async function keysOf(secret) {
  const seed = await tagged("timeline/feed", secret);
  const signer = await crypto.subtle.importKey("pkcs8", join(unhex(PKCS8_PREFIX), seed), "Ed25519", true, ["sign"]);
  const { x } = await crypto.subtle.exportKey("jwk", signer);
  const publicKey = Uint8Array.from(atob(x.replaceAll("-", "+").replaceAll("_", "/")), (char) => char.charCodeAt(0));
  const [scalar, point] = withEvenY(number(await tagged("timeline/uploads", secret)) % N);
  const name = "k" + BigInt("0x" + NAME_PREFIX + hex(publicKey)).toString(36);
  const signRecord = async (bytes) => new Uint8Array(await crypto.subtle.sign("Ed25519", signer, bytes));
  return {
    name,
    signRecord,
    nameTag: ["ipns", name, hex(await signRecord(utf8(`dds/uploads-for-name/v1:${hex(point)}`)))], // the address owns the uploads
    nostrKey: hex(point),
    signEvent: (digest) => schnorr(scalar, point, digest),
  };
}

// The Ed25519 key in a name, or null if the text is no such name.
export function keyOfName(name) {
  if (!/^k[0-9a-z]{61}$/.test(name)) return null;
  const cid = "0" + [...name.slice(1)].reduce((sum, digit) => sum * 36n + BigInt(parseInt(digit, 36)), 0n).toString(16);
  return cid.startsWith(NAME_PREFIX) ? unhex(cid.slice(NAME_PREFIX.length)) : null;
}

export async function isSignedBy(name, bytes, signature) {
  const key = await crypto.subtle.importKey("raw", keyOfName(name), "Ed25519", false, ["verify"]);
  return crypto.subtle.verify("Ed25519", key, signature, bytes);
}

// BIP-340 signatures, which browsers lack. This code does not run in constant time: a real app uses nostr-tools.
const P = 2n ** 256n - 2n ** 32n - 977n;
const N = 0xfffffffffffffffffffffffffffffffebaaedce6af48a03bbfd25e8cd0364141n;
const G = [
  0x79be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798n,
  0x483ada7726a3c4655da4fbfc0e1108a8fd17b448a68554199c47d08ffb10d4b8n,
];
const mod = (value) => ((value % P) + P) % P;

function inverse(value) {
  let [rest, before, factor, earlier] = [mod(value), P, 1n, 0n];
  while (rest > 1n) [rest, before, factor, earlier] = [before % rest, rest, earlier - (before / rest) * factor, factor];
  return factor;
}

function add([x1, y1], [x2, y2]) {
  const slope = mod(x1 === x2 ? 3n * x1 * x1 * inverse(2n * y1) : (y2 - y1) * inverse(x2 - x1));
  const x = mod(slope * slope - x1 - x2);
  return [x, mod(slope * (x1 - x) - y1)];
}

// The scalar or its negative, whichever has a point with an even y; and that point's x.
function withEvenY(scalar) {
  let point = G;
  for (const bit of scalar.toString(2).slice(1)) point = bit === "1" ? add(add(point, point), G) : add(point, point);
  return [point[1] % 2n ? N - scalar : scalar, bytes32(point[0])];
}

async function tagged(tag, ...parts) {
  const prefix = await sha256(utf8(tag));
  return sha256(join(prefix, prefix, ...parts));
}

async function schnorr(scalar, point, digest) {
  const masked = bytes32(scalar ^ number(await tagged("BIP0340/aux", crypto.getRandomValues(new Uint8Array(32)))));
  const [nonce, r] = withEvenY(number(await tagged("BIP0340/nonce", masked, point, digest)) % N);
  return join(r, bytes32((nonce + number(await tagged("BIP0340/challenge", r, point, digest)) * scalar) % N));
}
