import { useState } from "preact/hooks";
import { type Bytes, events } from "../api";
import { counted, isText, number, shown } from "../bytes";
import { Failure, Field, Form, Select, Time, useTask } from "../parts";
import { useFeed, useQuery } from "../query";
import { hasWildcard, pairs, redis, startingWith } from "../redis";
import { useCanWrite, useStatus } from "../status";
import { Table } from "../table";

const MAX_CHANNELS = 500;

/** Messages as they are published, a form to publish one, and the channels that have subscribers. */
export function PubSub() {
  const prefixes = useStatus().access?.prefixes ?? [""];
  const [typed, setTyped] = useState(prefixes.map(startingWith).join(" "));
  const [kind, setKind] = useState("channel");
  const [query, setQuery] = useState("");
  const isSharded = kind !== "channel";
  const feed = useFeed(async function* (signal) {
    if (!query) return;
    for await (const event of events<{ channel: Bytes; message: Bytes }>(`/subscribe?${query}`, signal)) {
      if (event.kind === "message") yield { channel: shown(event.channel!, 80), message: shown(event.message!, 2_000) };
      else yield event.kind === "subscribed";
    }
  }, [query]);
  const subscribe = (names: string[]) => {
    setTyped(names.join(" "));
    setQuery(names.map((name) => `${!isSharded && hasWildcard(name) ? "pattern" : kind}=${encodeURIComponent(name)}`).join("&"));
  };
  return (
    <>
      <h1>Pub/sub</h1>
      <Form onSubmit={() => subscribe(typed.trim().split(/\s+/))}>
        <Field label="Channels or patterns" placeholder="news orders.*" required value={typed} onInput={setTyped} />
        <Select label="Kind" value={kind} options={{ channel: "plain", shard_channel: "shard channels" }} onChange={(kind) => { setKind(kind); setQuery(""); }} />
        <button class="primary">Subscribe</button>
        {query && <button type="button" onClick={feed.togglePause}>{feed.isPaused ? "Continue" : "Pause"}</button>}
        {query && <button type="button" onClick={() => setQuery("")}>Unsubscribe</button>}
      </Form>
      {useCanWrite() && <Publish isSharded={isSharded} />}
      <Failure message={feed.failure} />
      <div class="split wide-first">
        <section>
          <h2>Messages</h2>
          <p role="status" class="muted">
            {!query || feed.failure ? "Subscribe to see messages." : feed.isPaused ? "Paused." : feed.isConnected ? "Subscribed. The newest message is at the top." : "Not connected. Trying again …"}
          </p>
          <Table name="Messages" columns={["Time", "Channel", "Message"]}>
            {feed.rows.map((row) => <tr key={row.number}><td><Time at={row.at} isToday /></td><td class="text">{row.channel}</td><td class="text">{row.message}</td></tr>)}
          </Table>
        </section>
        <Channels isSharded={isSharded} onChoose={(name) => subscribe([name])} />
      </div>
    </>
  );
}

function Publish({ isSharded }: { isSharded: boolean }) {
  const [channel, setChannel] = useState("");
  const [message, setMessage] = useState("");
  const [said, setSaid] = useState("");
  const { failure, run } = useTask();
  const publish = async () => {
    setSaid("");
    const [count] = await redis<[number]>(0, [isSharded ? "SPUBLISH" : "PUBLISH", channel, message]);
    setSaid(`Sent to ${counted(count, "subscriber")}.`);
  };
  return (
    <>
      <Form onSubmit={() => run(publish)}>
        <Field label="Channel" required value={channel} onInput={setChannel} />
        <Field label="Message" value={message} onInput={setMessage} />
        <button>Publish</button>
      </Form>
      <p role="status" class="muted">{said}</p>
      <Failure message={failure} />
    </>
  );
}

function Channels({ isSharded, onChoose }: { isSharded: boolean; onChoose: (name: string) => void }) {
  const { value = [], failure } = useQuery(async () => {
    const shard = isSharded ? "SHARD" : "";
    const [names] = await redis<[Bytes[]]>(0, ["PUBSUB", `${shard}CHANNELS`]);
    const [counts] = await redis<[unknown[]]>(0, ["PUBSUB", `${shard}NUMSUB`, ...names.sort().slice(0, MAX_CHANNELS)]);
    return pairs(counts) as [Bytes, number][];
  }, [isSharded], 5_000);
  return (
    <section>
      <h2>Active channels</h2>
      <p class="muted">Subscribers of patterns do not count.</p>
      <Failure message={failure} />
      <Table name="Active channels" columns={["Channel", "#Subscribers"]} limit={20}>
        {value.map(([name, count]) => (
          <tr>
            <th scope="row" class="text">{isText(name) ? <button class="link" onClick={() => onChoose(name)}>{shown(name)}</button> : shown(name)}</th>
            <td class="number">{number(count)}</td>
          </tr>
        ))}
      </Table>
    </section>
  );
}
