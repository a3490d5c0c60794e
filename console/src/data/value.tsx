import { useEffect, useMemo, useState } from "preact/hooks";
import type { Bytes } from "../api";
import { hexDump, imageType, isText, size, toArray } from "../bytes";
import { formatted } from "../json";
import { Failure, Switch, useTask } from "../parts";

const VIEWS = { text: "Text", json: "JSON", hex: "Hex", image: "Image" };
type View = keyof typeof VIEWS;

/** More would make the page slow. */
const SHOWN_BYTES = 256 * 1_024;

export function CopyButton({ value }: { value: Bytes }) {
  const [isDone, setIsDone] = useState(false);
  const { failure, run } = useTask();
  const copy = () =>
    run(async () => {
      await navigator.clipboard.writeText(isText(value) ? value : value.base64);
      setIsDone(true);
      setTimeout(() => setIsDone(false), 2_000);
    });
  // Browsers only have a clipboard on the loopback and with TLS.
  if (!navigator.clipboard) return null;
  return (
    <>
      <button onClick={copy}>{isDone ? "Copied" : isText(value) ? "Copy" : "Copy as base64"}</button>
      <Failure message={failure} />
    </>
  );
}

/** A value as text, formatted JSON, an image or bytes. */
export function Value({ value }: { value: Bytes }) {
  const array = useMemo(() => toArray(value), [value]);
  const image = imageType(array);
  const json = useMemo(() => (isText(value) ? formatted(value) : null), [value]);
  const views: View[] = [
    ...(isText(value) ? (["text"] as const) : []),
    ...(json === null ? [] : (["json"] as const)),
    ...(image ? (["image"] as const) : []),
    "hex",
  ];
  const [chosen, setChosen] = useState<View | null>(null);
  const [isWhole, setIsWhole] = useState(false);
  const view = chosen && views.includes(chosen) ? chosen : (json !== null ? "json" : views[0]!);
  const limit = isWhole ? Infinity : SHOWN_BYTES;
  const source = view === "json" ? json! : view === "text" ? (value as string) : "";
  const isCut = view === "hex" ? array.length > limit : source.length > limit;
  const text = useMemo(() => (view === "hex" ? hexDump(array, limit) : source.slice(0, limit)), [view, array, source, limit]);
  return (
    <div>
      <Switch label="Show as" value={view} options={Object.fromEntries(views.map((name) => [name, VIEWS[name]]))} onChange={setChosen} />
      {view === "image" ? (
        <Image array={array} type={image!} />
      ) : (
        <pre tabIndex={0} role="group" aria-label="Value" class="value">{text}</pre>
      )}
      {isCut && (
        <p>Only the first {size(SHOWN_BYTES)} are shown. <button onClick={() => setIsWhole(true)}>Show all</button></p>
      )}
    </div>
  );
}

function Image({ array, type }: { array: Uint8Array; type: string }) {
  const [url, setUrl] = useState("");
  useEffect(() => {
    const made = URL.createObjectURL(new Blob([array as BlobPart], { type }));
    setUrl(made);
    return () => URL.revokeObjectURL(made);
  }, [array]);
  return url ? <img class="value" src={url} alt="The value of this key" /> : null;
}
