// A string, or the value of a field. These use the HTTP calls, whose timestamps tell whether a value has changed.
import type { ComponentChildren } from "preact";
import { type Answer, ApiError, type Bytes, call } from "../api";
import { byteLength, bytesOf, isText, size } from "../bytes";
import { Failure, Opener, Time, useTask } from "../parts";
import { useCanWrite } from "../status";
import { Editor } from "./editor";
import { CopyButton, Value } from "./value";

export async function readCell(key: Bytes, member?: Bytes): Promise<Answer> {
  const cell = await call<Answer>("POST", "/get", { key, member });
  // The primary has listed it, but this node may get it a moment later.
  return cell.value === null ? call("POST", "/get", { key, member, quorum: "all" }) : cell;
}

/** Removes a value, if it is the one that the reader has seen. */
export async function removeCell({ key, member, timestamp }: Answer, onConflict: () => void) {
  try {
    if (timestamp === null) return;
    const done = await call<Answer>("DELETE", "/remove", { key, member, if_timestamp: timestamp });
    if (done.status === "partial") throw new Error(done.message);
  } catch (error) {
    if (!(error instanceof ApiError && error.code === "condition_failed")) throw error;
    onConflict();
    throw new Error("Somebody else has changed this value. Look at the new value first.");
  }
}

interface Props {
  cell: Answer;
  /** Runs after an edit, before `onChanged`. */
  afterEdit?: () => Promise<unknown>;
  onChanged: () => void;
  /** More buttons. */
  children?: ComponentChildren;
}

export function Content({ cell, afterEdit, onChanged, children }: Props) {
  const { key, member, timestamp } = cell;
  const canWrite = useCanWrite();
  const { failure, run } = useTask();
  if (cell.value === null) return <p>This value no longer exists.</p>;
  const value = bytesOf(cell.value);
  const add = (by: number) =>
    run(async () => {
      const now = await call<Answer>("POST", "/increment", { key, member, by });
      onChanged();
      if (now.status === "partial") throw new Error(now.message);
    });
  const written = (answer: Answer) =>
    run(async () => {
      await afterEdit?.();
      onChanged();
      if (answer.status === "partial") throw new Error(answer.message);
    });
  const isCounter = isText(value) && /^-?\d{1,19}$/.test(value);
  return (
    <>
      <Value value={value} />
      <div class="buttons">
        {canWrite && isCounter && <><button onClick={() => add(-1)}>Subtract 1</button><button onClick={() => add(1)}>Add 1</button></>}
        <Opener label="Edit">{(close) => <Editor before={cell} onWritten={written} onClose={close} />}</Opener>
        <CopyButton value={value} />
        {children}
        <span class="muted" role="status">
          {size(byteLength(value))}{value === "" ? ", empty" : isText(value) ? "" : ", binary"}{timestamp && <>, written <Time at={timestamp} /></>}
        </span>
      </div>
      <Failure message={failure ?? (cell.status === "partial" ? cell.message : null)} />
    </>
  );
}
