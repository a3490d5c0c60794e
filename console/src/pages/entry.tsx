import { useEffect, useRef, useState } from "preact/hooks";
import { type Answer, ApiError, type Bytes, call } from "../api";
import { shownKey, wholeKey } from "../bytes";
import { Boundary, Countdown, Failure, Time, useLoad, useTask } from "../parts";
import { Content } from "./content";
import { Copies } from "./copies";
import { ExpiryDialog } from "./expiry";
import { MemberTable, type Members, readMembers } from "./members";
import { RemoveDialog } from "./remove";

interface Props {
  name: Bytes;
  canWrite: boolean;
  onSaved: () => void;
  onRemoved: () => void;
}

/** The value of a key, or the first members if it has members. */
async function read(key: Bytes): Promise<Answer | Members> {
  // In a batch, `wrong_type` is a result. Alone, it would count as a failed request in the metrics.
  type Result = Answer | { status: "error"; code: string; message: string };
  const result = (await call<{ results: [Result] }>("POST", "/batch", { operations: [{ get: { key } }] })).results[0];
  if (result.status !== "error") return result;
  if (result.code === "wrong_type") return readMembers(key);
  throw new ApiError(result.code, result.message);
}

/** One key: what it holds, its expiry, and where it is. */
export function Entry({ name, canWrite, onSaved, onRemoved }: Props) {
  const [found, setFound] = useState<Answer | Members | null>(null);
  const [asked, setAsked] = useState<"expiry" | "remove" | null>(null);
  const { failure, run } = useTask();
  const load = () => run(async () => setFound(await read(name)));
  useLoad(found !== null, load);
  const heading = useRef<HTMLHeadingElement>(null);
  // On a phone, the value is below the list of keys.
  useEffect(() => heading.current?.scrollIntoView({ block: "nearest" }), [found !== null]);
  if (!found) {
    return failure ? <><Failure message={failure} /><button onClick={load}>Try again</button></> : null;
  }
  const { expires } = found;
  const page = "members" in found ? found : null;
  const answer = "members" in found ? null : found;
  const isMissing = page ? page.members.length === 0 && page.next === null : answer?.value === null;
  const shared = {
    canWrite,
    facts: (
      <>
        <dt>Type</dt><dd>{page?.type ?? "value"}</dd>
        <dt>Expires</dt><dd>{expires ? <><Countdown until={expires} /> (<Time at={expires} />)</> : "never"}</dd>
      </>
    ),
    buttons: (
      <>
        <button onClick={load}>Reload</button>
        {canWrite && <button onClick={() => setAsked("expiry")}>Change expiry</button>}
        {canWrite && <button class="danger" onClick={() => setAsked("remove")}>Remove key</button>}
      </>
    ),
  };
  return (
    <article>
      <h2 class="name" ref={heading}>{shownKey(name, wholeKey)}</h2>
      <Failure message={failure} />
      {found.status === "partial" && <p class="failure" role="alert">{found.message}</p>}
      {isMissing && <p>This key does not exist. <button onClick={load}>Look again</button></p>}
      {!isMissing && answer && (
        <Content {...shared} cell={answer} onWritten={(now) => { setFound(now); onSaved(); }} />
      )}
      {!isMissing && page && (
        <MemberTable
          {...shared}
          page={page}
          onChange={(change) => setFound((now) => (now && "members" in now ? change(now) : now))}
          onSaved={onSaved}
        />
      )}
      {/* The API compares the copies of values only. */}
      {answer && <Boundary><Copies name={name} canWrite={canWrite} timestamp={answer.timestamp} /></Boundary>}
      {asked === "expiry" && (
        <ExpiryDialog
          name={name}
          expires={expires}
          onChanged={(expires) => { setFound({ ...found, expires }); onSaved(); }}
          onClose={() => setAsked(null)}
        />
      )}
      {asked === "remove" && (
        <RemoveDialog
          cell={answer ?? { key: name, value: null, timestamp: null }}
          what="key"
          onChanged={setFound}
          onRemoved={(done) => (done.status === "partial" ? setFound({ ...done, value: null }) : onRemoved())}
          onClose={() => setAsked(null)}
        />
      )}
    </article>
  );
}
