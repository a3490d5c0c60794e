import { useEffect, useRef, useState } from "preact/hooks";
import { call } from "../api";
import { Dialog, Failure } from "../parts";
import { messageOf, useQuery } from "../query";
import { isError } from "../redis";
import { type CommandHelp, commandOf, complete, help, usageOf } from "../terminal/help";
import { Session } from "../terminal/session";
import { parse, print } from "../terminal/syntax";

const KEPT_LINES = 100;
const MAX_OUTPUT = 50_000;

interface Exchange {
  input: string;
  output: string;
  hasFailed?: boolean;
}

// These outlive the page, so that the reader can look at a key and come back. They are never stored.
const session = new Session();
const history: string[] = [];
const exchanges: Exchange[] = [];
let running = Promise.resolve();

async function execute(line: string, commands: CommandHelp[]) {
  const exchange: Exchange = { input: `${session.prompt} ${line}`, output: "" };
  try {
    const words = parse(line);
    const name = String(words[0]).toUpperCase();
    if (name === "CLEAR") return void exchanges.splice(0);
    const reply = name === "HELP" ? { simple: help(commands, words.slice(1).join(" ")) } : await session.run(words);
    const text = typeof reply === "string" && ["INFO", "CLIENT"].includes(name) ? reply : print(reply);
    exchange.output = text.length > MAX_OUTPUT ? `${text.slice(0, MAX_OUTPUT)}\n… the rest is not shown` : text;
    exchange.hasFailed = isError(reply);
  } catch (error) {
    Object.assign(exchange, { output: `(error) ${messageOf(error)}`, hasFailed: true });
  }
  if (exchanges.push(exchange) > KEPT_LINES) exchanges.shift();
}

/** A command line for Redis commands. */
export function Terminal() {
  const { value: commands = [], failure } = useQuery(async () => (await call<{ commands: CommandHelp[] }>("GET", "/redis/commands")).commands, []);
  const [line, setLine] = useState("");
  const [isCompleting, setIsCompleting] = useState(false);
  // The completion that the arrow keys have chosen, and how far they went back in the history.
  const [chosen, setChosen] = useState(-1);
  const [back, setBack] = useState(0);
  const [pending, setPending] = useState(0);
  const [isAsking, setIsAsking] = useState(false);
  const [log, input] = [useRef<HTMLDivElement>(null), useRef<HTMLInputElement>(null)];
  useEffect(() => input.current?.focus(), []);
  useEffect(() => void log.current?.scrollTo(0, log.current.scrollHeight), [exchanges.at(-1)]);
  const completions = isCompleting ? complete(commands, line) : [];
  const command = commandOf(commands, line);
  const edit = (text: string, completes: boolean) => {
    setLine(text);
    setIsCompleting(completes);
    setChosen(-1);
  };
  const run = async () => {
    if (line !== history.at(-1) && history.push(line) > KEPT_LINES) history.shift();
    edit("", false);
    setBack(0);
    setPending((count) => count + 1);
    running = running.then(() => execute(line, commands)).then(() => setPending((count) => count - 1));
  };
  const onSubmit = (event: Event) => {
    event.preventDefault();
    if (/^\W*flush(all|db)\b/i.test(line)) setIsAsking(true);
    else if (line.trim()) run();
  };
  const onKeyDown = (event: KeyboardEvent) => {
    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    const accepted = completions[event.key === "Tab" && !event.shiftKey ? Math.max(chosen, 0) : event.key === "Enter" ? chosen : -1];
    if (accepted) edit(accepted.line, true);
    else if (event.key === "Escape") edit(line, false);
    else if (!step) return;
    else if (completions.length > 0) setChosen(Math.max(-1, Math.min(chosen + step, completions.length - 1)));
    else if (back - step >= 0 && back - step <= history.length) {
      setBack(back - step);
      edit(history[history.length - back + step] ?? "", false);
    }
    event.preventDefault();
  };
  return (
    <>
      <h1>Command line</h1>
      <Failure message={failure} />
      <div class="card terminal">
        <div ref={log} role="log" aria-label="Replies" tabIndex={0}>
          <p class="muted">Type a Redis command, or HELP. Tab completes. The arrow keys bring back earlier commands.</p>
          {exchanges.map((exchange) => (
            <div key={exchange}><kbd>{exchange.input}</kbd><samp class={exchange.hasFailed ? "failed" : ""}>{exchange.output}</samp></div>
          ))}
        </div>
        <form onSubmit={onSubmit}>
          <code>{pending > 0 ? "…" : session.prompt}</code>
          <input
            ref={input}
            role="combobox"
            aria-label="Command"
            aria-autocomplete="list"
            aria-controls="completions"
            aria-describedby="usage"
            aria-expanded={completions.length > 0}
            aria-activedescendant={completions[chosen] && `completion-${chosen}`}
            autocomplete="off"
            autocapitalize="off"
            spellcheck={false}
            value={line}
            onInput={(event) => edit(event.currentTarget.value, true)}
            onKeyDown={onKeyDown}
          />
          <button class="primary">Run</button>
        </form>
      </div>
      <p id="usage">
        {command && <><code>{usageOf(command)}</code><br /><span class="muted">{command.summary}</span> {!command.allowed && <strong>Your token does not allow this command.</strong>}</>}
      </p>
      <ul id="completions" class="card" role="listbox" aria-label="Completions" hidden={completions.length === 0}>
        {completions.map(({ line, word, summary }, at) => (
          <li id={`completion-${at}`} role="option" aria-selected={at === chosen} onClick={() => { edit(line, true); input.current?.focus(); }}>
            <code>{word}</code> <span class="muted">{summary}</span>
          </li>
        ))}
      </ul>
      {isAsking && (
        <Dialog title="Remove all keys?" action="Remove" danger onConfirm={run} onClose={() => setIsAsking(false)}>
          <p>This empties {/flushall/i.test(line) ? "all databases" : `database ${session.db}`} on all nodes. It cannot be undone.</p>
        </Dialog>
      )}
    </>
  );
}
