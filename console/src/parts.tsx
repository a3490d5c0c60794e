// Small parts that the pages share.
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { type Cluster, type Member, nodeTime } from "./api";
import { counted, duration } from "./bytes";
import { type Health, nameOf } from "./health";
import { useStatus } from "./status";

/** A time in the reader's time zone. Hovering shows UTC. */
export function Time({ at }: { at: string }) {
  const date = new Date(at);
  return (
    <time dateTime={at} title={`${at} (UTC)`}>
      {date.toLocaleString()}
    </time>
  );
}

export function Countdown({ until }: { until: string }) {
  const left = () => Date.parse(until) - nodeTime();
  const [ms, setMs] = useState(left);
  useEffect(() => {
    setMs(left());
    const timer = setInterval(() => setMs(left()), 1_000);
    return () => clearInterval(timer);
  }, [until]);
  return <span>{ms > 0 ? `in ${duration(ms)}` : "expired"}</span>;
}

export function State({ member }: { member: Pick<Member, "state"> }) {
  return <span class={`state ${member.state}`}>{member.state}</span>;
}

export function MemberRole({ member }: { member: Member }) {
  const isPartitioned = !!useStatus().cluster?.copies;
  return member.home && !isPartitioned ? <span class="state home">home node</span> : <span class="muted">member</span>;
}

/** Names the home node and the term. */
export function HomeNode({ cluster }: { cluster: Cluster }) {
  if (cluster.copies) {
    return <p>Each key is on {counted(cluster.copies, "node")}, so the members hold different keys. <a href="#/partitions">The map</a> shows the home nodes.</p>;
  }
  const home = [cluster.node, ...cluster.members].find((member) => member.home);
  if (!home) return <p>This node hears no home node. The last term is {cluster.term}.</p>;
  return <p>The home node is {nameOf(home)}, in term {cluster.term}.</p>;
}

export function Banner({ health }: { health: Health }) {
  return (
    <section class={`banner ${health.level}`} role="status" aria-label="Health">
      <strong>{health.sentence}</strong>
      {health.advice && <span>{health.advice}</span>}
    </section>
  );
}

/** A failure of something that the reader has asked for. */
export function Failure({ message }: { message: string | null }) {
  return message ? (
    <p class="failure" role="alert">
      {message}
    </p>
  ) : null;
}

/**
 * Keeps an error in a part of the page from breaking the rest. Without this, Preact stops drawing anything after an error.
 * Give it a `key` that names its content, so that other content starts without the error.
 */
export function Boundary({ children }: { children: ComponentChildren }) {
  const [error, reset] = useErrorBoundary((error) => console.error(error));
  if (!error) return <>{children}</>;
  return (
    <p class="failure" role="alert">
      This part cannot be shown: {error instanceof Error ? error.message : String(error)} <button onClick={reset}>Try again</button>
    </p>
  );
}

/** Chooses a database of Redis clients. A search in database 0 without a prefix finds the keys of all. */
export function DatabaseChoice({ database, onChange }: { database: number; onChange: (database: number) => void }) {
  return (
    <label class="database">
      Redis database
      <select value={database} onChange={(event) => onChange(Number(event.currentTarget.value))}>
        {Array.from({ length: 16 }, (_, at) => <option key={at} value={at}>{at}</option>)}
      </select>
    </label>
  );
}

/** Whether something that the reader asked for is running, and why it failed. */
export function useTask() {
  const [busy, setBusy] = useState(false);
  const [failure, setFailure] = useState<string | null>(null);
  const run = async (task: () => Promise<void>) => {
    setBusy(true);
    setFailure(null);
    try {
      await task();
    } catch (error) {
      setFailure(error instanceof Error ? error.message : String(error));
    } finally {
      setBusy(false);
    }
  };
  return { busy, failure, run };
}

/** Loads something when the page opens, and again when the node is back, as long as it is not there. */
export function useLoad(isThere: boolean, load: () => void) {
  const isAway = useStatus().problem !== null;
  useEffect(() => {
    if (!isThere && !isAway) load();
  }, [isAway]);
}

/** A dialog that says what will happen, and asks for a confirmation. */
export function Dialog(props: {
  title: string;
  action: string;
  danger?: boolean;
  onConfirm: () => Promise<void>;
  onClose: () => void;
  children: ComponentChildren;
}) {
  const dialog = useRef<HTMLDialogElement>(null);
  const { busy, failure, run } = useTask();
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog
      ref={dialog}
      aria-labelledby="dialog-title"
      onClose={props.onClose}
      onCancel={(event) => {
        // What has begun cannot be called back.
        if (busy && event.target === event.currentTarget) event.preventDefault();
      }}
    >
      <form
        onSubmit={(event) => {
          event.preventDefault();
          run(async () => {
            await props.onConfirm();
            dialog.current?.close();
          });
        }}
      >
        <h2 id="dialog-title">{props.title}</h2>
        {props.children}
        <Failure message={failure} />
        <div class="buttons">
          <button type="button" disabled={busy} onClick={() => dialog.current?.close()}>
            Cancel
          </button>
          <button type="submit" class={props.danger ? "danger" : "primary"} disabled={busy}>
            {props.action}
          </button>
        </div>
      </form>
    </dialog>
  );
}
