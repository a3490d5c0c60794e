// Sorts keys, and groups them into folders by `:`.
import type { Bytes } from "../api";
import { toRaw } from "../bytes";

/** Deeper keys are not grouped further. */
const MAX_LEVEL = 8;

/** With so few keys, all folders are open at first. */
const FEW_KEYS = 20;

export interface Listed {
  /** The name, with one character for each byte. */
  raw: string;
  /** Sorts `a9` before `a10`. */
  order: string;
}

export interface Row {
  /** Differs between a folder and a key of the same name. */
  id: string;
  raw: string;
  /** The length of what the folders above show of the name. */
  from: number;
  level: number;
  position: number;
  siblings: number;
  folder?: { keys: number; isOpen: boolean };
}

/** Adds names to a sorted list, each once. */
export function withNames(keys: Listed[], names: Bytes[]): Listed[] {
  if (names.length === 0) return keys;
  const added = names.map(toRaw).map((raw) => ({ raw, order: raw.replace(/\d+/g, (digits) => `0${String.fromCharCode(digits.length)}${digits}`) }));
  // Browsers merge sorted runs, so this takes about linear time.
  const all = keys.concat(added).sort((a, b) => (a.order < b.order ? -1 : a.order > b.order ? 1 : 0));
  return all.filter((key, at) => key.raw !== all[at - 1]?.raw);
}

/** The rows of the tree: the exact match, then folders, then keys. A single key gets no folder. */
export function rowsOf(keys: Listed[], exact: string | null, toggled: Map<string, boolean>): Row[] {
  const rows: Row[] = [];
  const visit = (first: string[], names: string[], from: number, level: number) => {
    // Names with the same prefix are neighbours.
    const groups: { prefix: string; names: string[] }[] = [];
    for (const name of names) {
      const last = groups.at(-1);
      if (last?.prefix && name.startsWith(last.prefix)) last.names.push(name);
      else groups.push({ prefix: level < MAX_LEVEL ? name.slice(0, name.indexOf(":", from) + 1) : "", names: [name] });
    }
    let position = 0;
    const push = (raw: string, folder?: Row["folder"]) =>
      rows.push({ id: (folder ? "/" : "=") + raw, raw, from, level, position: ++position, siblings: first.length + groups.length, folder });
    for (const name of first) push(name);
    for (const { prefix, names } of groups.filter(({ names }) => names.length > 1)) {
      const isOpen = toggled.get(prefix) ?? (groups.length === 1 || keys.length <= FEW_KEYS);
      push(prefix, { keys: names.length, isOpen });
      if (isOpen) visit([], names, prefix.length, level + 1);
    }
    for (const { names } of groups) if (names.length === 1) push(names[0]!);
  };
  visit(exact === null ? [] : [exact], keys.map(({ raw }) => raw).filter((raw) => raw !== exact), 0, 1);
  return rows;
}

/** The folders that can contain this key. */
export const foldersOf = (raw: string) => [...raw.matchAll(/:/g)].slice(0, MAX_LEVEL).map(({ index }) => raw.slice(0, index + 1));
