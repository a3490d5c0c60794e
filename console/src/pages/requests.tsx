import { useState } from "preact/hooks";
import { call, hasToken, send } from "../api";
import { formatted } from "../json";
import { Failure, useLoad, useTask } from "../parts";

interface Call {
  method: string;
  path: string;
  summary: string;
  /** An example body; null if the call takes none. */
  body: string | null;
  options: string[];
}

interface Reply {
  status: number;
  ms: number;
  text: string;
}

const EXAMPLES: Record<string, unknown> = {
  key: "greeting", value: "hello", ttl_ms: 60_000, prefix: "user:", level: "info", id: "0000000000000000",
  operations: [{ get: { key: "greeting" } }], action: "apply", dry_run: true, commands: [["GET", "greeting"]], db: 0,
};

/** Calls that do not end, or that are too long to show. */
const LEFT_OUT = ["/watch", "/subscribe", "/admin/backup"];

// Loosely typed: the description is a document.
function callsOf(description: any): Call[] {
  const calls: Call[] = [];
  for (const [path, methods] of Object.entries<any>(description.paths)) {
    for (const [method, operation] of Object.entries<any>(methods)) {
      if (LEFT_OUT.includes(path)) continue;
      const reference = operation.requestBody?.content?.["application/json"]?.schema?.$ref;
      const schema = reference && description.components.schemas[reference.split("/").at(-1)];
      const required: string[] = [...(schema?.required ?? []), ...(schema?.anyOf?.[0]?.required ?? []), ...Object.keys(schema?.oneOf?.[0]?.properties ?? {})];
      const names = required.length > 0 ? required : Object.keys(schema?.properties ?? {}).filter((name) => name in EXAMPLES).slice(0, 1);
      const body = schema ? JSON.stringify(Object.fromEntries(names.map((name) => [name, EXAMPLES[name] ?? ""])), null, 2) : null;
      const options = Object.keys(schema?.properties ?? {});
      calls.push({ method: method.toUpperCase(), path, summary: operation.summary, body, options });
    }
  }
  return calls;
}

const quoted = (text: string) => `'${text.replaceAll("'", `'\\''`)}'`;

/** Any call, with its fields. Shows it as a command, and the response. */
export function Requests() {
  const [calls, setCalls] = useState<Call[]>([]);
  const [chosen, setChosen] = useState(0);
  const [path, setPath] = useState("");
  const [body, setBody] = useState("");
  const [quorum, setQuorum] = useState("");
  const [timeout, setTimeout] = useState("");
  const [reply, setReply] = useState<Reply | null>(null);
  const { busy, failure, run } = useTask();
  const choose = (all: Call[], at: number) => {
    setChosen(at);
    setPath(all[at]!.path.replace("{key}", "greeting"));
    setBody(all[at]!.body ?? "");
    setReply(null);
  };
  useLoad(calls.length > 0, () =>
    run(async () => {
      const found = callsOf(await call("GET", "/openapi.json"));
      setCalls(found);
      choose(found, Math.max(0, found.findIndex(({ path }) => path === "/get")));
    }),
  );
  const selected = calls[chosen];
  if (!selected) return <Failure message={failure} />;
  const takes = (name: string) => selected.options.includes(name);

  const complete = (): string | undefined => {
    if (selected.body === null) return selected.method === "PUT" ? body : undefined;
    const options = {
      ...(takes("quorum") && quorum ? { quorum: /^\d+$/.test(quorum) ? Number(quorum) : quorum } : {}),
      ...(takes("timeout_ms") && timeout ? { timeout_ms: Number(timeout) } : {}),
    };
    if (Object.keys(options).length === 0) return body;
    try {
      return JSON.stringify({ ...JSON.parse(body), ...options });
    } catch {
      return body;
    }
  };
  const full = complete();
  const curl = [
    "curl",
    selected.method === "GET" ? "" : `-X ${selected.method}`,
    quoted(`${location.origin}${path}`),
    hasToken() ? `-H "authorization: Bearer $LALLY_TOKEN"` : "",
    full === undefined ? "" : `-H 'content-type: ${selected.body === null ? "text/plain" : "application/json"}' --data-raw ${quoted(full.replace(/\n\s*/g, selected.body === null ? "$&" : ""))}`,
  ].filter(Boolean).join(" ");
  const submit = () =>
    run(async () => {
      const began = performance.now();
      const headers = { "content-type": selected.body === null ? "text/plain" : "application/json" };
      const response = await send(selected.method, path, full === undefined ? {} : { body: full, headers });
      const text = await response.text();
      setReply({ status: response.status, ms: performance.now() - began, text });
    });
  return (
    <>
      <h1>Requests</h1>
      <form
        class="builder"
        onSubmit={(event) => {
          event.preventDefault();
          submit();
        }}
      >
        <label>
          Call
          <select value={chosen} disabled={busy} onChange={(event) => choose(calls, Number(event.currentTarget.value))}>
            {calls.map(({ method, path, summary }, at) => (
              <option key={`${method} ${path}`} value={at}>{method} {path}: {summary}</option>
            ))}
          </select>
        </label>
        {selected.path.includes("{") && (
          <label>Path<input value={path} onInput={(event) => setPath(event.currentTarget.value)} spellcheck={false} /></label>
        )}
        {(selected.body !== null || selected.method === "PUT") && (
          <label>Body<textarea rows={6} value={body} onInput={(event) => setBody(event.currentTarget.value)} spellcheck={false} /></label>
        )}
        {takes("quorum") && (
          <label>Quorum (a number, majority or all)<input value={quorum} onInput={(event) => setQuorum(event.currentTarget.value)} placeholder="the setting of the node" /></label>
        )}
        {takes("timeout_ms") && (
          <label>Timeout in milliseconds<input type="number" min="1" max="10000" value={timeout} onInput={(event) => setTimeout(event.currentTarget.value)} placeholder="the setting of the node" /></label>
        )}
        <button class="primary" disabled={busy}>Send</button>
      </form>
      <h2>As a command</h2>
      <pre tabIndex={0} role="group" aria-label="Command">{curl}</pre>
      <Failure message={failure} />
      <p role="status">{reply && `HTTP ${reply.status} after ${reply.ms.toFixed(1)} ms`}</p>
      {reply && <pre tabIndex={0} role="group" aria-label="Response">{pretty(reply.text)}</pre>}
    </>
  );
}

function pretty(text: string): string {
  const long = formatted(text) ?? text;
  return long.length > 100_000 ? `${long.slice(0, 100_000)}…` : long;
}
