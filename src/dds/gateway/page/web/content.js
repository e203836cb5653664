// Reads content from a gateway that is not trusted: every block is checked against its CID, and private content is decrypted
// here. The same formats as dds/content: dag-pb, UnixFS, positions (block.py), private content (private.py).

const RAW = 0x55, DAG_PB = 0x70, SHA_256 = 0x12;
const BLOCK_BYTES_MAX = 2 << 20;
const BLOCKS_KEPT_MAX = 48;
const DEPTH_MAX = 64; // of the nodes of one file or directory
const AHEAD_BLOCKS = 3;
const NONCE_BYTES = 12, PIECE_EXTRA_BYTES = 28, TABLE_BYTES_MAX = 65 << 20;
const FOOTER_BYTES = { 1: 4, 2: 64 }; // by private format
const BASE32 = "abcdefghijklmnopqrstuvwxyz234567";
const BASE58 = "123456789ABCDEFGHJKLMNPQRSTUVWXYZabcdefghijkmnopqrstuvwxyz";

const malformed = () => failure("This content is malformed, or is not a file or directory.");
const utf8 = (bytes) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
const numbers = (bytes) => new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
const bits = (values, width) => Array.from(values, (value) => value.toString(2).padStart(width, "0")).join("");
const fromBits = (text) => Uint8Array.from(text.match(/.{8}/g), (each) => parseInt(each, 2));
const fromBase32 = (text) => fromBits(bits([...text].map((char) => BASE32.indexOf(char)), 5));
const cidText = (cid) => "b" + bits(cid, 8).match(/.{1,5}/g).map((each) => BASE32[parseInt(each.padEnd(5, "0"), 2)]).join("");
const asVersion1 = (cid) => (cid[0] === SHA_256 ? Uint8Array.of(1, DAG_PB, ...cid) : cid);

function cidOf(text) {
  if (text.startsWith("b")) return fromBase32(text.slice(1));
  return asVersion1(fromBits(bits([[...text].reduce((sum, char) => sum * 58n + BigInt(BASE58.indexOf(char)), 0n)], 34 * 8)));
}

async function checked(cid, block) {
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", block));
  if (digest.every((byte, at) => byte === cid[4 + at])) return block;
  throw failure("These are not the bytes that the ContentID names.", "They were discarded. Try another gateway.");
}

// A protobuf message: the values of each field by its number, as numbers or bytes.
function fieldsOf(bytes) {
  const found = {};
  let at = 0;
  const varint = () => {
    for (let value = 0, scale = 1; at < bytes.length; scale *= 128) {
      value += (bytes[at] & 127) * scale;
      if (bytes[at++] < 128) return value;
    }
    throw malformed();
  };
  while (at < bytes.length) {
    const tag = varint(), value = varint(), isBytes = tag % 8 === 2;
    if (isBytes ? !(at + value <= bytes.length) : tag % 8) throw malformed();
    (found[tag >> 3] ??= []).push(isBytes ? bytes.subarray(at, (at += value)) : value);
  }
  return found;
}

// A DAG whose blocks `fetchBlock(ref)` gives. A ref: { cid, start, size } of a subtree in post-order.
class Tree {
  #kept = new Map();

  constructor(root, fetchBlock, name = "") {
    Object.assign(this, { root, fetchBlock, name });
  }

  async #block(ref) {
    const { cid } = ref;
    if (cid[0] !== 1 || ![RAW, DAG_PB].includes(cid[1])) throw malformed();
    if (cid[2] === 0) return cid.subarray(cid[3] < 128 ? 4 : 5); // the CID has its block in itself
    if (cid[2] !== SHA_256 || cid.length !== 36) throw malformed();
    if (!ref.size && (await checked(cid, new Uint8Array()).catch(() => null))) return new Uint8Array();
    const name = cidText(cid);
    const block = this.#kept.get(name) ?? this.fetchBlock(ref).then((bytes) => checked(cid, bytes));
    this.#kept.delete(name);
    this.#kept.set(name, block);
    if (this.#kept.size > BLOCKS_KEPT_MAX) this.#kept.delete(this.#kept.keys().next().value);
    block.catch(() => this.#kept.delete(name));
    return block;
  }

  async node(ref) {
    const block = await this.#block(ref);
    if (ref.cid[1] === RAW) return { kind: "file", size: block.length, data: block, links: [] };
    const outer = fieldsOf(block), inner = fieldsOf(outer[1]?.[0] ?? []);
    const kind = { 0: "file", 1: "directory", 2: "file", 4: "symlink", 5: "directory" }[inner[1]];
    let next = ref.start;
    const links = (outer[2] ?? []).map(fieldsOf).map((link, at) => {
      const start = next, size = link[3]?.[0];
      next += size;
      return { cid: asVersion1(link[1][0]), name: utf8(link[2]?.[0]), start, size, fileBytes: inner[4]?.[at] };
    });
    const data = inner[2]?.[0] ?? new Uint8Array();
    const size = kind === "file" ? links.reduce((sum, link) => sum + link.fileBytes, data.length) : ref.size;
    if (!kind || (kind === "file" && !Number.isSafeInteger(size))) throw malformed();
    return { kind, size, data, links, bucketDigits: inner[6] ? (inner[6][0] - 1).toString(16).length : 0 };
  }

  async *entries(node, depth = 0) {
    if (node.kind !== "directory" || depth > DEPTH_MAX) throw malformed();
    for (const link of node.links) {
      const name = link.name.slice(node.bucketDigits);
      if (name) yield { ...link, name };
      else yield* this.entries(await this.node(link), depth + 1);
    }
  }

  async find(names) {
    let node = await this.node(this.root);
    below: for (const name of names) {
      for await (const entry of node.kind === "directory" ? this.entries(node) : []) {
        if (entry.name !== name) continue;
        node = await this.node(entry);
        continue below;
      }
      throw failure(`There is no entry "${shown(name)}".`);
    }
    return node;
  }

  // Bytes [start, stop) of a file, a block at a time.
  async *pieces(node, start = 0, stop = node.size, depth = 0) {
    if (node.kind !== "file" || depth > DEPTH_MAX) throw malformed();
    if (start < node.data.length) yield node.data.subarray(start, stop);
    let end = node.data.length;
    const parts = node.links.map((link) => ({ link, from: end, to: (end += link.fileBytes) }));
    const wanted = parts.filter(({ from, to }) => from < to && from < stop && to > start);
    for (const [at, { link, from }] of wanted.entries()) {
      const coming = this.node(link);
      for (const later of wanted.slice(at + 1, at + 1 + AHEAD_BLOCKS)) this.#block(later.link).catch(() => {}); // told in its turn
      const part = await coming;
      if (part.size !== link.fileBytes) throw malformed();
      yield* this.pieces(part, Math.max(0, start - from), stop - from, depth + 1);
    }
  }

  async read(node, start, stop) {
    if (!(0 <= start && start <= stop && stop <= node.size)) throw malformed();
    const all = new Uint8Array(stop - start);
    let at = 0;
    for await (const piece of this.pieces(node, start, stop)) all.set(piece, (at += piece.length) - piece.length);
    return all;
  }
}

async function cipherOf(key) {
  const secret = await crypto.subtle.importKey("raw", fromBase32(key), { name: "HMAC", hash: "SHA-256" }, false, ["sign"]);
  const derived = await crypto.subtle.sign("HMAC", secret, new TextEncoder().encode("dds/private/v1/cipher\0"));
  const aes = await crypto.subtle.importKey("raw", derived, "AES-GCM", false, ["decrypt"]);
  return (piece) =>
    crypto.subtle.decrypt({ name: "AES-GCM", iv: piece.subarray(0, NONCE_BYTES) }, aes, piece.subarray(NONCE_BYTES)).then(
      (plain) => new Uint8Array(plain),
      () => Promise.reject(failure("This key does not open this content.", "Copy the whole link again.")),
    );
}

// The plain DAG that `file` of `outer` has encrypted.
async function decrypted(outer, file, key, version) {
  const decrypt = await cipherOf(key), tail = file.size - FOOTER_BYTES[version];
  const footer = await outer.read(file, tail, file.size);
  const tableBytes = numbers(version === "1" ? footer : await decrypt(footer)).getUint32(0);
  if (tableBytes > TABLE_BYTES_MAX) throw malformed();
  const plain = await decrypt(await outer.read(file, tail - tableBytes, tail)), view = numbers(plain);
  const blocks = view.getUint32(36), first = 42 + view.getUint16(40);
  if (first + 4 * blocks > plain.length) throw malformed();
  const ends = new Float64Array(blocks + 1);
  for (let at = 0; at < blocks; at++) ends[at + 1] = ends[at] + view.getUint32(first + 4 * at);
  const fetchBlock = async (ref) => {
    const at = ends.indexOf(ref.start + ref.size);
    if (at < 1 || ends[at] - ends[at - 1] > BLOCK_BYTES_MAX) throw malformed();
    return decrypt(await outer.read(file, ends[at - 1] + (at - 1) * PIECE_EXTRA_BYTES, ends[at] + at * PIECE_EXTRA_BYTES));
  };
  const tree = new Tree({ cid: plain.slice(0, 36), start: 0, size: ends[blocks] }, fetchBlock, utf8(plain.subarray(42, first)));
  return Object.assign(tree, { isPrivate: true });
}

async function openContent({ gateway, content, key }) {
  if (!crypto.subtle) {
    throw failure("Browsers can verify and decrypt only over HTTPS, on localhost, or from a local file.", "Save this reader, open the file, and paste the link there.");
  }
  const outer = new Tree({ cid: cidOf(content), start: 0 }, async ({ cid, start, size }) => {
    const response = await request(`${gateway}/page/blocks/${content}/${cidText(cid)}?start=${start}&size=${size ?? ""}`);
    return new Uint8Array(await response.arrayBuffer());
  });
  const { kind, links } = await outer.node(outer.root);
  const version = kind === "directory" && links.length === 1 && /^dds-private-([1-9]\d{0,3})-[0-9a-f]{48}$/.exec(links[0].name)?.[1];
  if (!version) return outer;
  if (!FOOTER_BYTES[version]) throw failure("This content was encrypted by a newer version of DDS.", "Open it through a newer gateway.");
  if (!/^[a-z2-7]{52}$/.test(key)) {
    throw failure("This content is private, and its key is missing or cut off.", "Open the whole link, including # and the 52 characters after it.");
  }
  return decrypted(outer, await outer.node(links[0]), key, version);
}
