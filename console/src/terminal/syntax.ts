// Reads commands and prints replies, as redis-cli does.
import type { Bytes } from "../api";
import { fromRaw, isText, number, toRaw } from "../bytes";
import type { Reply } from "../redis";

const MAX_ITEMS = 1_000;

const ESCAPES: Record<string, string> = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07", '"': '"', "\\": "\\" };

const unescaped = (text: string) =>
  text.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/g, (_, hex, char) => (hex ? String.fromCharCode(parseInt(hex, 16)) : (ESCAPES[char] ?? char)));

/** The arguments of a line. Double quotes allow escapes such as `\n` and `\xff`. */
export function parse(line: string): Bytes[] {
  const raw = toRaw(line.trim());
  const word = /(?:"((?:[^"\\]|\\.)*)"|'((?:\\'|[^'])*)'|([^ \t"'][^ \t]*))(?:[ \t]+|$)/y;
  const words = [];
  while (word.lastIndex < raw.length) {
    const found = word.exec(raw);
    if (!found) throw new Error("Close each quote, and put a space after it.");
    words.push(fromRaw(found[3] ?? found[2]?.replaceAll("\\'", "'") ?? unescaped(found[1]!)));
  }
  return words;
}

function quoted(bytes: Bytes): string {
  const escape = (char: string) => `\\${Object.keys(ESCAPES).find((name) => ESCAPES[name] === char) ?? `x${char.charCodeAt(0).toString(16).padStart(2, "0")}`}`;
  return `"${isText(bytes) ? bytes.replace(/[\0-\x1f\x7f"\\]/g, escape) : toRaw(bytes).replace(/[^ -~]|["\\]/g, escape)}"`;
}

function numbered<T>(items: T[], mark: string, show: (item: T) => string): string {
  const lines = items.slice(0, MAX_ITEMS).map((item, at, all) => {
    const label = `${String(at + 1).padStart(String(all.length).length)}${mark} `;
    return label + show(item).replaceAll("\n", `\n${" ".repeat(label.length)}`);
  });
  if (items.length > MAX_ITEMS) lines.push(`… and ${number(items.length - MAX_ITEMS)} more`);
  return lines.join("\n") || "(empty)";
}

export function print(reply: Reply): string {
  if (reply === null) return "(nil)";
  if (typeof reply === "number") return `(integer) ${reply}`;
  if (typeof reply === "boolean") return `(${reply})`;
  if (typeof reply === "string" || "base64" in reply) return quoted(reply);
  if (Array.isArray(reply)) return numbered(reply, ")", print);
  if ("simple" in reply) return reply.simple;
  if ("map" in reply) {
    return numbered(reply.map, "#", ([key, value]) => {
      const text = print(value);
      return `${print(key)} =>${text.includes("\n") ? "\n" : " "}${text}`;
    });
  }
  const [kind, text] = Object.entries(reply)[0]!;
  return `(${kind}) ${text}`;
}
