import { useState } from "preact/hooks";
import type { Bytes } from "../api";
import { Dialog, Field, Select } from "../parts";
import { type Command, type KeyType, TYPES, redis } from "../redis";
import { BytesInput } from "./editor";
import { EXPIRY_FIELD, millisecondsOf } from "./expiry";
import { PARTS } from "./view";

interface Props {
  db: number;
  /** The collection to add to. Without it, the dialog makes a new key. */
  to?: { name: Bytes; type: keyof typeof PARTS };
  onAdded: (name: Bytes) => void;
  onClose: () => void;
}

/** Adds a key, or a part of a collection. It never overwrites anything. */
export function AddDialog({ db, to, onAdded, onClose }: Props) {
  const [key, setKey] = useState("");
  const [type, setType] = useState<KeyType>(to?.type ?? "string");
  const [value, setValue] = useState<Bytes>("");
  const [field, setField] = useState("");
  const [score, setScore] = useState("0");
  const [push, setPush] = useState("RPUSH");
  const [id, setId] = useState("*");
  // The fields and values of an entry, in turns.
  const [entry, setEntry] = useState(["", ""]);
  const [seconds, setSeconds] = useState("");
  const name = to?.name ?? key;
  const save = async () => {
    const commands: Record<KeyType, Command> = {
      string: ["SETNX", name, value],
      hash: ["HSETNX", name, field, value],
      list: [push, name, value],
      set: ["SADD", name, value],
      zset: ["ZADD", name, "NX", score, value],
      stream: ["XADD", name, id, ...entry.filter((_, at) => at < 2 || entry[at] || entry[at ^ 1])],
    };
    const isTaken = !to && (await redis(db, ["EXISTS", name]))[0];
    if (isTaken || (await redis(db, commands[type]))[0] === 0) throw new Error(`This ${to ? PARTS[to.type] : "key"} exists already. Open it to change it.`);
    if (seconds) await redis(db, ["PEXPIRE", name, millisecondsOf(seconds)]);
    onAdded(name);
  };
  return (
    <Dialog title={to ? `New ${PARTS[to.type]}` : `New key in database ${db}`} action="Save" onConfirm={save} onClose={onClose}>
      {!to && (
        <div class="two">
          <Field label="Key" required value={key} onInput={setKey} />
          <Select label="Type" value={type} options={TYPES} onChange={setType} />
        </div>
      )}
      {type === "hash" && <Field label="Field" required value={field} onInput={setField} />}
      {type === "zset" && <Field label="Score" required value={score} onInput={setScore} />}
      {type === "list" && to && <Select label="Place" value={push} options={{ RPUSH: "at the end", LPUSH: "at the start" }} onChange={setPush} />}
      {type === "stream" ? (
        <>
          <Field label="Id (* generates one)" required value={id} onInput={setId} />
          <div class="two">
            {entry.map((text, at) => (
              <Field label={`${at % 2 ? "Value" : "Field"} ${(at >> 1) + 1}`} required={at === 0} value={text} onInput={(text) => setEntry(entry.with(at, text))} />
            ))}
          </div>
          <p><button type="button" onClick={() => setEntry([...entry, "", ""])}>Another field</button></p>
        </>
      ) : (
        <BytesInput label={type === "set" || type === "zset" ? "Member" : "Value"} rows={5} value={value} onInput={setValue} />
      )}
      {!to && <Field {...EXPIRY_FIELD} value={seconds} onInput={setSeconds} />}
    </Dialog>
  );
}
