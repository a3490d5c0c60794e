import { type Answer, ApiError, type Cell, call } from "../api";
import { isElement, shown, shownKey, wholeKey } from "../bytes";
import { Dialog } from "../parts";

interface Props {
  cell: Cell;
  what: "key" | "field" | "element" | "member" | "message";
  /** Somebody else has written another value. */
  onChanged: (answer: Answer) => void;
  onRemoved: (answer: Answer) => void;
  onClose: () => void;
}

/** Removes a key or one of its members. A value is removed only if it is the one that the reader has seen. */
export function RemoveDialog({ cell, what, onChanged, onRemoved, onClose }: Props) {
  const { key, member, value, timestamp } = cell;
  const remove = async () => {
    try {
      const condition = value === null ? {} : { if_timestamp: timestamp };
      onRemoved(await call<Answer>("DELETE", "/remove", { key, member, ...condition }));
    } catch (error) {
      if (!(error instanceof ApiError && error.code === "condition_failed")) throw error;
      onChanged(await call<Answer>("POST", "/get", { key, member, consistency: "confirmed" }));
      throw new Error(`Somebody else has changed this ${what}. Look at the new value first.`);
    }
  };
  const name = member === undefined ? shownKey(key, wholeKey) : isElement(value) ? shown(value) : wholeKey(member);
  return (
    <Dialog title={`Remove this ${what}?`} action="Remove" danger onConfirm={remove} onClose={onClose}>
      <p>The {what} <code>{name}</code> is removed on all nodes. This cannot be undone.</p>
    </Dialog>
  );
}
