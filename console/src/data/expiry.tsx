import { type Bytes, nodeTime } from "../api";
import { Action } from "../parts";
import { redis } from "../redis";
import type { View } from "./view";

export const EXPIRY_FIELD = { label: "Expires after (seconds, empty: never)", type: "number", min: "0.001", step: "any", required: false } as const;

export const millisecondsOf = (seconds: string) => Math.round(1_000 * Number(seconds));

/** Changes when a key or a field of a hash expires, and not what it holds. */
export function ChangeExpiry({ of: { db, name }, field, expires, onChanged }: View & { field?: Bytes; expires: number }) {
  const value = expires < 0 ? "" : String(Math.max(1, Math.round((expires - nodeTime()) / 1_000)));
  const save = async (seconds: string) => {
    const [command, ...rest] = seconds ? ["PEXPIRE", name, millisecondsOf(seconds)] : ["PERSIST", name];
    await redis(db, field === undefined ? [command, ...rest] : [`H${command}`, ...rest, "FIELDS", 1, field]);
    onChanged();
  };
  return <Action label={field === undefined ? "Change expiry" : "Change field expiry"} fields={[{ ...EXPIRY_FIELD, value }]} run={save} />;
}
