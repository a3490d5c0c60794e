// Keys and values: text, or any other bytes in base64.
import type { Bytes, OfStream, Stored } from "./api";

export const isText = (bytes: Bytes): bytes is string => typeof bytes === "string";

export const isScore = (value?: Stored | null): value is { score: string } => !!value && typeof value === "object" && "score" in value;

export const isElement = (value?: Stored | null): value is { element: Bytes } => !!value && typeof value === "object" && "element" in value;

export const isOfStream = (value?: Stored | null): value is OfStream => !!value && typeof value === "object" && ("entry" in value || "stream" in value);

/** A score as a number. The node writes the infinite ones as `inf` and `-inf`. */
const scoreOf = ({ score }: { score: string }) => Number(score.replace("inf", "Infinity"));

/** The bytes of a value or of an element of a list. A score is text, as Redis clients write it. */
export function bytesOf(value: Stored): Bytes {
  if (isScore(value)) return String(scoreOf(value)).replace("Infinity", "inf");
  if (isOfStream(value)) return "entry" in value ? JSON.stringify(value.entry.fields) : { base64: value.stream };
  return isElement(value) ? value.element : value;
}

export const isSame = (one: Bytes | null, other: Bytes | null) => JSON.stringify(one) === JSON.stringify(other);

export function toArray(bytes: Bytes): Uint8Array {
  if (isText(bytes)) return new TextEncoder().encode(bytes);
  return Uint8Array.from(atob(bytes.base64), (char) => char.charCodeAt(0));
}

export function fromArray(array: Uint8Array): Bytes {
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(array);
  } catch {
    // It is not text.
  }
  return { base64: btoa(rawOf(array)) };
}

function rawOf(array: Uint8Array): string {
  let raw = "";
  for (let at = 0; at < array.length; at += 8_192) {
    raw += String.fromCharCode(...array.subarray(at, at + 8_192));
  }
  return raw;
}

const isAscii = (text: string) => !/[^\0-\x7f]/.test(text);

/** A string with one character for each byte. It can be sorted and cut, whether the bytes are text or not. */
export const toRaw = (bytes: Bytes) => (!isText(bytes) ? atob(bytes.base64) : isAscii(bytes) ? bytes : rawOf(toArray(bytes)));

export const fromRaw = (raw: string): Bytes => (isAscii(raw) ? raw : fromArray(toArray({ base64: btoa(raw) })));

/** One line of text for a key or a short value. Bytes that are not text are shown as hexadecimal numbers. */
export function shown(value: Stored, limit = 200): string {
  const bytes = bytesOf(value);
  if (!isText(bytes)) {
    const length = byteLength(bytes);
    const start = hex(toArray({ base64: bytes.base64.slice(0, 24) }).subarray(0, 16));
    return `${start}${length > 16 ? " …" : ""} (${size(length)} binary)`;
  }
  // Nobody would see spaces.
  if (bytes.trim() === "") return JSON.stringify(bytes.slice(0, limit));
  return escaped(bytes.length > limit ? `${bytes.slice(0, limit)}…` : bytes);
}

/** Makes control characters visible, except tabs and line breaks. */
const escaped = (text: string) => text.replace(/[\0-\x08\v\f\x0e-\x1f\x7f]/g, (char) => `\\x${hex(Uint8Array.of(char.charCodeAt(0)))}`);

const hex = (array: Uint8Array) => [...array].map((byte) => byte.toString(16).padStart(2, "0")).join(" ");

/** All of a key, where it must not be mistaken for another one. */
export const wholeKey = (key: Bytes) => (isText(key) ? shown(key, Infinity) : `hex ${hex(toArray(key))}`);

export const DATABASES = Array.from({ length: 16 }, (_, db) => db);

/** What the keys of a Redis database begin with. Database 0 has no prefix. */
export const databasePrefix = (database: number) => (database === 0 ? "" : `\0db${database}\0`);

/** A key as the HTTP calls name it. */
export const storedKey = (database: number, name: Bytes) => fromRaw(databasePrefix(database) + toRaw(name));

/** A key as Redis clients know it: its name, and its database if that is not 0. */
export function shownKey(key: Bytes, show: (name: Bytes) => string = shown): string {
  const array = toArray(key);
  const found = /^\0db([1-9]|1[0-5])\0/.exec(String.fromCharCode(...array.subarray(0, 6)));
  return found ? `${show(fromArray(array.subarray(found[0].length)))} (database ${found[1]})` : show(key);
}

export function byteLength(bytes: Bytes): number {
  if (isText(bytes)) return new TextEncoder().encode(bytes).length;
  const { base64 } = bytes;
  return (base64.length / 4) * 3 - (base64.endsWith("==") ? 2 : base64.endsWith("=") ? 1 : 0);
}

/** Sixteen bytes per line, with their place and their text. */
export function hexDump(array: Uint8Array, limit: number): string {
  const lines = [];
  for (let at = 0; at < Math.min(array.length, limit); at += 16) {
    const row = array.subarray(at, Math.min(at + 16, limit));
    const text = [...row].map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : ".")).join("");
    lines.push(`${at.toString(16).padStart(8, "0")}  ${hex(row).padEnd(47)}  ${text}`);
  }
  return lines.join("\n");
}

/** The media type of an image, by its first bytes. SVG is missing on purpose: it can contain scripts. */
export function imageType(array: Uint8Array): string | null {
  const starts = (...bytes: number[]) => bytes.every((byte, at) => array[at] === byte);
  if (starts(0x89, 0x50, 0x4e, 0x47)) return "image/png";
  if (starts(0xff, 0xd8, 0xff)) return "image/jpeg";
  if (starts(0x47, 0x49, 0x46, 0x38)) return "image/gif";
  if (starts(0x52, 0x49, 0x46, 0x46) && array[8] === 0x57) return "image/webp";
  return null;
}

export function size(bytes: number): string {
  if (bytes < 1_024) return `${bytes} B`;
  const units = ["KiB", "MiB", "GiB", "TiB"];
  let at = -1;
  let value = bytes;
  do {
    value /= 1_024;
    at++;
  } while (value >= 1_024 && at < units.length - 1);
  return `${value.toFixed(value < 10 ? 1 : 0)} ${units[at]}`;
}

export const number = (value: number) => value.toLocaleString("en-US");

export const counted = (count: number, what: string) => `${number(count)} ${what}${count === 1 ? "" : "s"}`;

export function duration(ms: number): string {
  const seconds = Math.floor(Math.abs(ms) / 1_000);
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3_600) return `${Math.floor(seconds / 60)} min ${seconds % 60} s`;
  if (seconds < 86_400) return `${Math.floor(seconds / 3_600)} h ${Math.floor((seconds % 3_600) / 60)} min`;
  return `${Math.floor(seconds / 86_400)} d ${Math.floor((seconds % 86_400) / 3_600)} h`;
}

export const perSecond = (rate: number) => `${rate < 10 ? Math.round(10 * rate) / 10 : number(Math.round(rate))}/s`;

export const percent = (share: number) => (share > 0 && share < 1 ? "< 1 %" : `${Math.round(share)} %`);

export function milliseconds(ms: number): string {
  if (ms < 1) return `${Math.round(1_000 * ms)} µs`;
  if (ms < 1_000) return `${Number(ms.toPrecision(3))} ms`;
  return ms < 60_000 ? `${Math.round(ms / 100) / 10} s` : duration(ms);
}
