// Every picture is scaled and encoded again, which also drops its metadata, such as its location.

import { BODY_BYTES_MAX } from "./gateway.js";
import { join, utf8 } from "./keys.js";

const PIXELS_MAX = 1280;
const little = (value, size) => Array.from({ length: size }, (_, at) => (value >> (8 * at)) & 255);
const chunk = (name, body) => join(utf8(name), little(body.length, 4), body);

export const typeOf = (bytes) => ({ 0: "image/avif", 0x47: "image/gif", 0x52: "image/webp", 0x89: "image/png" })[bytes[0]] ?? "image/jpeg";

export async function prepared(file) {
  const image = Object.assign(new Image(), { src: URL.createObjectURL(file) });
  await image.decode().catch(() => Promise.reject(new Error("This file is not a photo."))).finally(() => URL.revokeObjectURL(image.src));
  const scale = Math.min(1, PIXELS_MAX / Math.max(image.width, image.height));
  const canvas = new OffscreenCanvas(Math.ceil(image.width * scale), Math.ceil(image.height * scale)), context = canvas.getContext("2d");
  let size = 0;
  const encode = async (frame, type) => {
    context.reset();
    context.drawImage(frame, 0, 0, canvas.width, canvas.height);
    const isClear = (value, at) => at % 4 === 3 && value < 255; // JPEG would make that black
    type ??= context.getImageData(0, 0, canvas.width, canvas.height).data.some(isClear) ? "image/webp" : "image/jpeg";
    const blob = await canvas.convertToBlob({ type, quality: 0.8 }); // a browser that cannot write WebP gives PNG
    if ((size += blob.size) > BODY_BYTES_MAX) throw new Error("This picture is too large.");
    return new Uint8Array(await blob.arrayBuffer());
  };
  return (await animation(file, canvas, encode)) ?? encode(image);
}

// An animated WebP, or nothing for a still picture. A browser without ImageDecoder posts the first frame.
async function animation(file, { width, height }, encode) {
  if (!globalThis.ImageDecoder) return;
  const data = new Uint8Array(await file.arrayBuffer()), decoder = new ImageDecoder({ data, type: typeOf(data) });
  const track = await Promise.all([decoder.tracks.ready, decoder.completed]).then(() => decoder.tracks.selectedTrack, () => null);
  if (!(track?.frameCount > 1)) return;
  const size = [...little(width - 1, 3), ...little(height - 1, 3)], loops = track.repetitionCount + 1; // Infinity is written as 0
  const chunks = [chunk("VP8X", [0x12, 0, 0, 0, ...size]), chunk("ANIM", little(0, 4).concat(little(loops, 2)))];
  for (let frameIndex = 0; frameIndex < track.frameCount; frameIndex++) {
    const { image } = await decoder.decode({ frameIndex }), ms = image.duration / 1000;
    const still = await encode(image, "image/webp").finally(() => image.close());
    if (typeOf(still) !== "image/webp") return;
    let at = 12; // skip the chunks before the pixels
    while (!/ALPH|VP8[ L]/.test(String.fromCharCode(...still.subarray(at, at + 4)))) at += 8 + ((new DataView(still.buffer).getUint32(at + 4, true) + 1) & ~1);
    chunks.push(chunk("ANMF", join(little(0, 3), little(0, 3), size, little(ms, 3), [2], still.subarray(at)))); // 2: not blended
  }
  return chunk("RIFF", join(utf8("WEBP"), ...chunks));
}
