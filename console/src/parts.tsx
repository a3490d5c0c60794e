// Small parts that the pages share.
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Bytes, type Cluster, type ClusterNode, nodeTime } from "./api";
import { DATABASES, counted, duration, shown } from "./bytes";
import { type Health, nameOf } from "./health";
import { messageOf, useQuery } from "./query";
import { type KeyType, TYPES, countKeys } from "./redis";
import { link } from "./route";
import { useCanWrite, useStatus } from "./status";

/** A time in the reader's time zone. Hovering shows UTC. */
export function Time({ at, isToday }: { at: string; isToday?: boolean }) {
  const date = new Date(at);
  return (
    <time dateTime={at} title={`${at} (UTC)`}>
      {isToday ? date.toLocaleTimeString() : date.toLocaleString()}
    </time>
  );
}

/** The time left until a Unix time in milliseconds. A negative one means never. */
export function Countdown({ until }: { until: number }) {
  const left = () => until - nodeTime();
  const [ms, setMs] = useState(left);
  useEffect(() => {
    setMs(left());
    const timer = setInterval(() => setMs(left()), 1_000);
    return () => clearInterval(timer);
  }, [until]);
  return until < 0 ? <span>never</span> : <span title={new Date(until).toLocaleString()}>{ms > 0 ? `in ${duration(ms)}` : "expired"}</span>;
}

export function State({ node }: { node: Pick<ClusterNode, "state"> }) {
  return <span class={`state ${node.state}`}>{node.state}</span>;
}

export function NodeRole({ node }: { node: ClusterNode }) {
  const isPartitioned = !!useStatus().cluster?.copies;
  if (isPartitioned ? !node.primary_partitions : !node.primary) return <span class="muted">replica</span>;
  return <span class="state primary">{isPartitioned ? `primary of ${counted(node.primary_partitions, "partition")}` : "primary"}</span>;
}

/** Names the primary and the term. */
export function Primary({ cluster }: { cluster: Cluster }) {
  if (cluster.copies) {
    return <p>Each key is on {counted(cluster.copies, "node")}, so the nodes hold different keys. <a href="#/partitions">The map</a> shows the primaries.</p>;
  }
  const primary = [cluster.node, ...cluster.members].find((node) => node.primary);
  if (!primary) return <p>This node hears no primary. The last term is {cluster.term}.</p>;
  return <p>The primary is {nameOf(primary)}, in term {cluster.term}.</p>;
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
      This part cannot be shown: {messageOf(error)} <button onClick={reset}>Try again</button>
    </p>
  );
}

export const TypeBadge = ({ type }: { type: KeyType }) => <span class={`type series-${Object.keys(TYPES).indexOf(type)}`}>{TYPES[type]}</span>;

export const KeyLink = ({ db, name }: { db: number; name: Bytes }) => <a href={link("data", { db, key: name })}>{shown(name, 80)}</a>;

/** One main result of a page, in a list of the class `figures`. */
export function Figure({ title, detail, children }: { title: string; detail: string; children: ComponentChildren }) {
  return <div class="card"><dt>{title}</dt><dd><strong>{children}</strong> {detail}</dd></div>;
}

/** Fields and buttons in a row. */
export function Form({ onSubmit, children }: { onSubmit: () => void; children: ComponentChildren }) {
  return <form class="search" onSubmit={(event) => { event.preventDefault(); onSubmit(); }}>{children}</form>;
}

interface FieldProps {
  label: string;
  value: string;
  placeholder?: string;
  required?: boolean;
  type?: "number";
  min?: string;
  step?: string;
}

export function Field({ label, onInput, ...input }: FieldProps & { onInput: (text: string) => void }) {
  return <label>{label}<input {...input} onInput={(event) => onInput(event.currentTarget.value)} autocapitalize="off" spellcheck={false} /></label>;
}

interface Choice<T extends string> {
  label: string;
  value: T;
  /** The text for each value. */
  options: Partial<Record<NoInfer<T>, string>>;
  onChange: (value: NoInfer<T>) => void;
}

export function Select<T extends string>({ label, value, options, onChange }: Choice<T>) {
  return (
    <label class="choice">
      {label}
      <select value={value} onChange={(event) => onChange(event.currentTarget.value as T)}>
        {(Object.keys(options) as T[]).map((option) => <option key={option} value={option}>{options[option]}</option>)}
      </select>
    </label>
  );
}

/** A choice whose few options are all in view. */
export function Switch<T extends string>({ label, value, options, onChange }: Choice<T>) {
  const name = useId();
  return (
    <fieldset class="views">
      <legend>{label}</legend>
      {(Object.keys(options) as T[]).map((option) => (
        <label key={option}><input type="radio" name={name} checked={option === value} onChange={() => onChange(option)} />{options[option]}</label>
      ))}
    </fieldset>
  );
}

/** Chooses a Redis database, and says which ones have keys. */
export function DatabaseChoice({ database, onChange }: { database: number; onChange: (database: number) => void }) {
  const counts = useQuery(countKeys, [database], 30_000).value;
  const options = Object.fromEntries(DATABASES.map((db) => [db, counts?.get(db) ? `${db} (${counted(counts.get(db)!, "key")})` : `${db}`]));
  return <Select label="Database" value={String(database)} options={options} onChange={(db) => onChange(Number(db))} />;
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
      setFailure(messageOf(error));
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
  useLayoutEffect(() => dialog.current?.showModal(), []);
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

/** A button that opens a dialog to change data. A token that may not write gets none. */
export function Opener({ label, danger, children }: { label: string; danger?: boolean; children: (close: () => void) => ComponentChildren }) {
  const [isOpen, setIsOpen] = useState(false);
  if (!useCanWrite()) return null;
  return <><button class={danger ? "danger" : ""} onClick={() => setIsOpen(true)}>{label}</button>{isOpen && children(() => setIsOpen(false))}</>;
}

interface ActionProps {
  label: string;
  danger?: boolean;
  fields?: FieldProps[];
  /** Gets the text of each field. */
  run: (...texts: string[]) => Promise<void>;
  /** Says what will happen. */
  children?: ComponentChildren;
}

/** A change of data that needs a confirmation, or a few lines of text. */
export const Action = (props: ActionProps) => <Opener label={props.label} danger={props.danger}>{(close) => <ActionDialog {...props} onClose={close} />}</Opener>;

function ActionDialog({ label, danger, fields = [], run, children, onClose }: ActionProps & { onClose: () => void }) {
  const [texts, setTexts] = useState(fields.map((field) => field.value));
  return (
    <Dialog title={danger ? `${label}?` : label} action={danger ? label : "Save"} danger={danger} onConfirm={() => run(...texts)} onClose={onClose}>
      {children && <p>{children}{danger && " This cannot be undone."}</p>}
      {fields.map((field, at) => <Field required {...field} value={texts[at]!} onInput={(text) => setTexts(texts.with(at, text))} />)}
    </Dialog>
  );
}
