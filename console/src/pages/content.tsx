import type { ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";
import { type Answer, type Cell, call } from "../api";
import { byteLength, bytesOf, isElement, isOfStream, isScore, isText, size } from "../bytes";
import { Failure, Time, useTask } from "../parts";
import { Editor } from "./editor";
import { CopyButton, Value } from "./value";

interface Props {
  cell: Cell;
  canWrite: boolean;
  /** Facts and buttons of what the value belongs to. */
  facts?: ComponentChildren;
  buttons: ComponentChildren;
  onWritten: (answer: Answer) => void;
}

/** The value of a key or a field, or an element. Elements of lists and members of sorted sets cannot be edited here. */
export function Content({ cell, canWrite, facts, buttons, onWritten }: Props) {
  const { key, member, timestamp } = cell;
  const value = cell.value === null || isScore(cell.value) ? member! : bytesOf(cell.value);
  const canEdit = canWrite && cell.value !== null && !isScore(cell.value) && !isElement(cell.value) && !isOfStream(cell.value);
  const [isEdited, setIsEdited] = useState(false);
  const { failure, run } = useTask();
  const last = useRef(Promise.resolve());
  // One after the other, so that the last answer has the latest number.
  const add = (by: number) => {
    last.current = last.current.then(() =>
      run(async () => {
        const now = await call<Answer>("POST", "/increment", { key, member, by });
        if (now.value === null) throw new Error(now.message);
        onWritten(now);
      }),
    );
  };
  const isNumber = isText(value) && /^-?\d{1,19}$/.test(value);
  return (
    <>
      <dl class="facts">
        {facts}
        <dt>Size</dt><dd>{size(byteLength(value))}{value === "" ? ", empty" : isText(value) ? "" : ", binary"}</dd>
        <dt>Written</dt><dd>{timestamp && <Time at={timestamp} />}</dd>
      </dl>
      <Value value={value} />
      <p class="buttons">
        {canEdit && isNumber && <button onClick={() => add(-1)}>Subtract 1</button>}
        {canEdit && isNumber && <button onClick={() => add(1)}>Add 1</button>}
        {canEdit && <button onClick={() => setIsEdited(true)}>Edit</button>}
        <CopyButton value={value} />
        {buttons}
      </p>
      <Failure message={failure} />
      {isEdited && <Editor name={key} before={cell} onWritten={onWritten} onClose={() => setIsEdited(false)} />}
    </>
  );
}
