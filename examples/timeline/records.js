// IPNS records that point to one blob: protobuf around a signed CBOR map.

import { hex, isSignedBy, join, unhex, utf8 } from "./keys.js";

const VALIDITY_MS = 10 * 365 * 86_400_000;
const TTL_NS = 2e9;
const SIGNED = utf8("ipns-signature:");
const SIGNATURE = 8, DATA = 9; // protobuf fields
const NUMBER = 0, BYTES = 2, TEXT = 3, MAP = 5; // CBOR types
const RAW_CID = "01551220"; // then the SHA-256 of a blob of up to 1 MiB
const BASE32 = "abcdefghijklmnopqrstuvwxyz234567";
const text = (bytes) => new TextDecoder().decode(bytes);

export async function signRecord(keys, hash, sequence) {
  const digits = (BigInt("0x" + RAW_CID + hash) << 2n).toString(32).padStart(58, "0");
  const cid = "b" + Array.from(digits, (digit) => BASE32[parseInt(digit, 32)]).join("");
  const validity = new Date(Date.now() + VALIDITY_MS).toISOString();
  const fields = { TTL: TTL_NS, Value: utf8(`/ipfs/${cid}`), Sequence: sequence, Validity: utf8(validity), ValidityType: 0 };
  const data = join(head(MAP, 5), ...Object.entries(fields).flat().map(cbor));
  return join(field(SIGNATURE, await keys.signRecord(join(SIGNED, data))), field(DATA, data));
}

// Returns { hash, sequence }, or throws unless the name's key has signed the record.
export async function openRecord(name, record) {
  const fields = readFields(record);
  if (!fields[DATA] || !fields[SIGNATURE] || !(await isSignedBy(name, join(SIGNED, fields[DATA]), fields[SIGNATURE]))) {
    throw new Error("The gateway sent a forged record.");
  }
  const { Value, Sequence, Validity } = readCbor([...fields[DATA]]);
  if (!(Date.parse(text(Validity)) > Date.now())) throw new Error("This feed has expired.");
  const digits = /^\/ipfs\/b([a-z2-7]{58})$/.exec(text(Value))?.[1] ?? "";
  const cid = "0" + ([...digits].reduce((sum, digit) => sum * 32n + BigInt(BASE32.indexOf(digit)), 0n) >> 2n).toString(16);
  if (!cid.startsWith(RAW_CID)) throw new Error("This address is not that of a timeline.");
  return { hash: cid.slice(RAW_CID.length), sequence: Sequence };
}

function head(type, value) {
  if (value < 24) return [(type << 5) | value];
  const power = [0, 1, 2, 3].find((each) => value < 2 ** (8 << each));
  return [(type << 5) | (24 + power), ...unhex(value.toString(16).padStart(2 << power, "0"))];
}

function cbor(value) {
  if (typeof value === "number") return head(NUMBER, value);
  return typeof value === "string" ? join(head(TEXT, value.length), utf8(value)) : join(head(BYTES, value.length), value);
}

function readCbor(rest) {
  const first = rest.shift(), type = first >> 5, short = first & 31;
  const value = short < 24 ? short : parseInt(hex(rest.splice(0, 1 << (short - 24))), 16);
  if (type === NUMBER) return value;
  if (first === undefined || value > rest.length || ![BYTES, TEXT, MAP].includes(type)) throw new Error("Unknown record.");
  if (type === MAP) return Object.fromEntries(Array.from({ length: value }, () => [text(readCbor(rest)), readCbor(rest)]));
  return Uint8Array.from(rest.splice(0, value));
}

const varint = (value) => (value < 128 ? [value] : [(value & 127) | 128, ...varint(value >> 7)]);
const field = (number, bytes) => join([(number << 3) | 2], varint(bytes.length), bytes);

function readFields(record) {
  const rest = [...record], fields = {};
  const readVarint = (byte = rest.shift()) => (byte >= 128 ? byte - 128 + 128 * readVarint() : byte);
  while (rest.length) {
    const tag = readVarint(), value = readVarint();
    if ((tag & 7) === 2) fields[tag >> 3] = Uint8Array.from(rest.splice(0, value));
  }
  return fields;
}
