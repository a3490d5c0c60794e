import { useEffect, useRef } from "preact/hooks";
import type { Bytes } from "../api";
import { isText, number, size, storedKey, wholeKey } from "../bytes";
import { Action, Boundary, Countdown, Failure, Opener, TypeBadge } from "../parts";
import { useQuery } from "../query";
import { type Key, readFacts, redis } from "../redis";
import { useCanWrite } from "../status";
import { AddDialog } from "./add";
import { Content, readCell, removeCell } from "./content";
import { Copies } from "./copies";
import { ChangeExpiry } from "./expiry";
import { Members } from "./members";
import { Stream } from "./stream";
import { PARTS, type View } from "./view";

const LENGTHS = { hash: "HLEN", list: "LLEN", set: "SCARD", zset: "ZCARD", stream: "XLEN" };

async function read({ db, name }: Key) {
  const facts = (await readFacts(db, [name]))[0]!;
  const { type } = facts;
  const cell = type === "string" ? await readCell(storedKey(db, name)) : null;
  const [length] = type === "string" || type === "none" ? [0] : await redis<[number]>(db, [LENGTHS[type], name]);
  return { ...facts, cell, length };
}

/** One key: its facts, the view for its type, and where it is. `onReplaced` gets its new name, or null if it was removed. */
export function Entry({ onReplaced, ...view }: View & { onReplaced: (name: Bytes | null) => void }) {
  const { of: { db, name }, version, onChanged } = view;
  const canWrite = useCanWrite();
  const { value: found, failure } = useQuery(() => read(view.of), [version]);
  const heading = useRef<HTMLHeadingElement>(null);
  // On a phone, the value is below the list of keys.
  useEffect(() => void (matchMedia("(max-width: 900px)").matches && heading.current?.scrollIntoView()), [!found]);
  if (!found) return failure ? <><Failure message={failure} /><button onClick={onChanged}>Try again</button></> : <p class="muted">Asking the node …</p>;
  const { type, cell, expires } = found;
  const isCollection = type !== "string" && type !== "none";
  const rename = async (to: string) => {
    if ((await redis(db, ["RENAMENX", name, to]))[0] === 0) throw new Error("This key exists already. Choose another name.");
    onReplaced(to);
  };
  const remove = async () => {
    await (cell ? removeCell(cell, onChanged) : redis(db, ["DEL", name]));
    onReplaced(null);
  };
  return (
    <article>
      <h2 class="name" ref={heading} tabIndex={0}>{wholeKey(name)}</h2>
      <Failure message={failure} />
      {type === "none" ? <p>This key does not exist. <button onClick={onChanged}>Look again</button></p> : (
        <>
          <dl class="inline">
            <div><dt>Type</dt><dd><TypeBadge type={type} /></dd></div>
            {isCollection && <div><dt>Length</dt><dd>{number(found.length)}</dd></div>}
            {found.bytes > 0 && <div><dt>Memory</dt><dd>{size(found.bytes)}</dd></div>}
            <div><dt>Expires</dt><dd><Countdown until={expires} /></dd></div>
          </dl>
          <div class="buttons">
            {isCollection && (
              <Opener label={`New ${PARTS[type]}`}>{(close) => <AddDialog db={db} to={{ name, type }} onAdded={onChanged} onClose={close} />}</Opener>
            )}
            <button onClick={onChanged}>Reload</button>
            <ChangeExpiry {...view} expires={expires} />
            <Action label="Rename" fields={[{ label: "New name", value: isText(name) && !/[\r\n]/.test(name) ? name : "" }]} run={rename} />
            <Action label="Remove key" danger run={remove}>The key <code>{wholeKey(name)}</code> is removed on all nodes.</Action>
          </div>
        </>
      )}
      {cell && <Content cell={cell} onChanged={onChanged} />}
      {type === "stream" ? <Stream {...view} /> : isCollection ? <Members key={type} {...view} type={type} /> : (
        // The API compares the copies of strings only.
        <Boundary><Copies name={storedKey(db, name)} canWrite={canWrite} timestamp={cell?.timestamp ?? null} /></Boundary>
      )}
    </article>
  );
}
