import { useRef, useState } from "preact/hooks";
import { type Answer, ApiError, type Bytes, type Cell, call, nodeTime } from "../api";
import { byteLength, bytesOf, databasePrefix, fromArray, isText, shown, shownKey, size, wholeKey } from "../bytes";
import { Dialog, Time } from "../parts";
import { ExpiryInput, ttlOf } from "./expiry";

const TYPES = ["value", "map", "set"] as const;
type Type = (typeof TYPES)[number];

interface Props {
  /** Null for a new key. */
  name: Bytes | null;
  /** The Redis database of a new key. */
  database?: number;
  /** What the key holds. The reader chooses it for a new key. */
  type?: "map" | "set";
  /** The value to change. Null for a new key, field or element. */
  before: Cell | null;
  onWritten: (answer: Answer) => void;
  onClose: () => void;
}

/** What the codes of refused writes mean here. */
const REFUSALS: Record<string, string> = {
  wrong_type: "This key holds something of another type. Remove it first, or choose another key.",
  condition_failed: "Somebody else has changed this value just now. Save again to see theirs.",
};

/** Writes a value or an element. If somebody else has changed a value meanwhile, shows both before it overwrites anything. */
export function Editor({ name, database = 0, type, before, onWritten, onClose }: Props) {
  const old = bytesOf(before?.value ?? "");
  const [chosen, setChosen] = useState<Type>(type ?? "value");
  const [key, setKey] = useState("");
  const [field, setField] = useState("");
  const [text, setText] = useState(isText(old) ? old : "");
  const [file, setFile] = useState<Bytes | null>(isText(old) ? null : old);
  const [seconds, setSeconds] = useState("");
  const [conflict, setConflict] = useState<Answer | null>(null);
  // The version that the reader has seen. Only that one is overwritten.
  const seen = useRef(before?.timestamp ?? null);
  const hasAcceptedPartial = useRef(false);
  const isSet = chosen === "set";
  const content = file ?? text;
  const cell = { key: name ?? databasePrefix(database) + key, member: before ? before.member : isSet ? content : chosen === "map" ? field : undefined };
  // A text area turns all line ends into \n.
  const isCrlf = isText(old) && /\r\n/.test(old) && !/(^|[^\r])\n/.test(old);

  const write = async () => {
    // Nothing is lost if the element is there already.
    if (isSet) return onWritten(await call<Answer>("POST", "/add", cell));
    const now = await call<Answer>("POST", "/get", { ...cell, consistency: "confirmed" });
    if (now.timestamp !== seen.current) {
      seen.current = now.timestamp;
      setConflict(now);
      throw new Error("Somebody else has changed this value. Compare the two, then save again to overwrite theirs.");
    }
    if (now.status === "partial" && !hasAcceptedPartial.current) {
      hasAcceptedPartial.current = true;
      throw new Error("Too few nodes answered, so there may be a newer value. Save again to write anyway.");
    }
    const condition = now.timestamp === null ? { if_absent: true } : { if_timestamp: now.timestamp };
    // The expiry of a key stays as it is. Members have none of their own.
    const left = now.expires ? Math.max(1, Date.parse(now.expires) - nodeTime()) : undefined;
    const ttl = cell.member === undefined ? { ttl_ms: ttlOf(seconds) ?? left } : {};
    const answer = await call<Answer>("POST", "/add", { ...cell, value: content, ...condition, ...ttl });
    if (answer.timestamp === null) throw new Error(answer.message);
    onWritten(answer);
  };
  const save = () =>
    write().catch((error) => {
      const refusal = error instanceof ApiError && REFUSALS[error.code];
      throw refusal ? new Error(refusal) : error;
    });
  const what = isSet ? "Element" : "Value";
  const title = before ? "Edit value" : name === null ? `New key${database > 0 ? ` in database ${database}` : ""}` : isSet ? "New element" : "New field";
  return (
    <Dialog title={title} action={conflict ? "Overwrite" : "Save"} danger={conflict !== null} onConfirm={save} onClose={onClose}>
      {name !== null ? (
        <p><code>{before?.member === undefined ? shownKey(name, wholeKey) : wholeKey(before.member)}</code></p>
      ) : (
        <>
          <label>Key<input required value={key} onInput={(event) => setKey(event.currentTarget.value)} spellcheck={false} /></label>
          <label>
            Type
            <select value={chosen} onChange={(event) => setChosen(event.currentTarget.value as Type)}>
              {TYPES.map((type) => <option key={type}>{type}</option>)}
            </select>
          </label>
        </>
      )}
      {chosen === "map" && !before && (
        <label>Field<input required value={field} onInput={(event) => setField(event.currentTarget.value)} spellcheck={false} /></label>
      )}
      {conflict && (
        <section class="conflict">
          <h3>Their value{conflict.timestamp && <>, written <Time at={conflict.timestamp} /></>}</h3>
          <pre tabIndex={0} role="group" aria-label="Their value">{conflict.value === null ? "It was removed." : shown(conflict.value, 10_000)}</pre>
          <h3>Your value</h3>
        </section>
      )}
      {file === null ? (
        <label>{what}<textarea rows={isSet ? 3 : 10} required={isSet} value={text} onInput={(event) => setText(isCrlf ? event.currentTarget.value.replace(/\n/g, "\r\n") : event.currentTarget.value)} spellcheck={false} /></label>
      ) : (
        <p>Binary {what.toLowerCase()} of {size(byteLength(file))}. <button type="button" onClick={() => setFile(null)}>Write text instead</button></p>
      )}
      <label>
        Or the content of a file
        <input
          type="file"
          onChange={async (event) => {
            const chosen = event.currentTarget.files?.[0];
            if (!chosen) return;
            const content = fromArray(new Uint8Array(await chosen.arrayBuffer()));
            if (isText(content)) setText(content);
            setFile(isText(content) ? null : content);
          }}
        />
      </label>
      {name === null && chosen === "value" && <ExpiryInput seconds={seconds} onInput={setSeconds} />}
    </Dialog>
  );
}
