import type { Key } from "../redis";

/** What each view of a key gets. */
export interface View {
  of: Key;
  /** Rises when the key must be read again. */
  version: number;
  onChanged: () => void;
}

/** What the parts of a collection are called. */
export const PARTS = { hash: "field", list: "element", set: "member", zset: "member", stream: "entry" };
