import { useRef, useState } from "preact/hooks";
import { type Answer, ApiError, type Bytes, type Cell, call, nodeTime } from "../api";
import { byteLength, bytesOf, fromArray, isText, shown, shownKey, size, wholeKey } from "../bytes";
import { Dialog, Time } from "../parts";

/** What the codes of refused writes mean here. */
const REFUSALS: Record<string, string> = {
  wrong_type: "This key holds something of another type now. Reload it.",
  condition_failed: "Somebody else has changed this value just now. Save again to see theirs.",
};

/** Changes a string or a field. If somebody else has changed it meanwhile, shows both values before it overwrites anything. */
export function Editor({ before, onWritten, onClose }: { before: Cell; onWritten: (answer: Answer) => void; onClose: () => void }) {
  const { key, member } = before;
  const [value, setValue] = useState(bytesOf(before.value ?? ""));
  const [conflict, setConflict] = useState<Answer | null>(null);
  // The version that the reader has seen. Only that one is overwritten.
  const seen = useRef(before.timestamp);
  const hasAcceptedPartial = useRef(false);
  const write = async () => {
    const now = await call<Answer>("POST", "/get", { key, member, consistency: "confirmed" });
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
    // The expiry of the key stays as it is.
    const ttl_ms = member === undefined && now.expires ? Math.max(1, Date.parse(now.expires) - nodeTime()) : undefined;
    const answer = await call<Answer>("POST", "/add", { key, member, value, ttl_ms, ...condition });
    if (answer.timestamp === null) throw new Error(answer.message);
    onWritten(answer);
  };
  const save = () =>
    write().catch((error) => {
      const refusal = error instanceof ApiError && REFUSALS[error.code];
      throw refusal ? new Error(refusal) : error;
    });
  return (
    <Dialog title="Edit value" action={conflict ? "Overwrite" : "Save"} danger={conflict !== null} onConfirm={save} onClose={onClose}>
      <p><code>{member === undefined ? shownKey(key, wholeKey) : wholeKey(member)}</code></p>
      {conflict && (
        <section class="conflict">
          <h3>Their value{conflict.timestamp && <>, written <Time at={conflict.timestamp} /></>}</h3>
          <pre tabIndex={0} role="group" aria-label="Their value">{conflict.value === null ? "It was removed." : shown(conflict.value, 10_000)}</pre>
          <h3>Your value</h3>
        </section>
      )}
      <BytesInput label="Value" rows={10} value={value} onInput={setValue} />
    </Dialog>
  );
}

/** A text area turns all line ends into \n. This keeps those that the user has not touched. */
function edited(before: string, typed: string): string {
  if (!before.includes("\r")) return typed;
  const [old, lines] = [before.split(/(?<=\n|\r(?!\n))/), typed.split(/(?<=\n)/)];
  const endOf = (line = "") => /\r\n$|[\r\n]$/.exec(line)?.[0];
  const changed = lines.findIndex((line, at) => line !== old[at]?.replace(/\r\n?/, "\n"));
  const source = (at: number) => old[changed < 0 || at < changed ? at : Math.max(changed, at + old.length - lines.length)];
  return lines.map((line, at) => line.replace("\n", endOf(source(at)) ?? endOf(old[0])!)).join("");
}

/** Text, or the content of a file. */
export function BytesInput({ label, rows, value, onInput }: { label: string; rows: number; value: Bytes; onInput: (value: Bytes) => void }) {
  const chosen = async (file?: File) => file && onInput(fromArray(new Uint8Array(await file.arrayBuffer())));
  return (
    <>
      {isText(value) ? (
        <label>{label}<textarea rows={rows} value={value} onInput={(event) => onInput(edited(value, event.currentTarget.value))} spellcheck={false} /></label>
      ) : (
        <p>Binary {label.toLowerCase()} of {size(byteLength(value))}. <button type="button" onClick={() => onInput("")}>Write text instead</button></p>
      )}
      <label>Or the content of a file<input type="file" onChange={(event) => chosen(event.currentTarget.files?.[0])} /></label>
    </>
  );
}
