// The console in a real browser, in front of real nodes under a light Redis load.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, afterEach, before, test } from "node:test";
import { join } from "node:path";
import axe from "axe-core";
import { BINARY, browser, cluster, eventually, inSync, load } from "./cluster.mjs";

const HOSTILE = "<img src=x onerror=alert(1)>";
const PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR4nGP4z8DwHwAFAAH/iZk9HQAAAABJRU5ErkJggg==";
const KEYS = Number(process.env.LALLY_CONSOLE_KEYS ?? 20_000);

let chromium, context, three, endLoad;

before(async () => {
  chromium = await browser();
  // One window stays open for all tests, because a tab costs much less.
  context = await chromium.newContext();
  await context.newPage();
  three = await cluster(3);
  await inSync(three.nodes[0], 3);
  endLoad = load(three.nodes);
});

// A test that fails leaves its tab open.
afterEach(() => Promise.all(context.pages().slice(1).map((page) => page.close())));

after(async () => {
  await endLoad?.();
  await chromium?.close();
  await three?.stop();
});

/** A new tab. Fails the test if the page breaks its own rules, asks another host, or runs somebody's script. */
async function open(url) {
  const page = await context.newPage();
  const faults = [];
  page.on("pageerror", (error) => faults.push(String(error)));
  page.on("dialog", (dialog) => faults.push(`a script ran: ${dialog.message()}`));
  page.on("console", (line) => /Content Security Policy/.test(line.text()) && faults.push(line.text()));
  page.on("request", (request) => {
    const asked = new URL(request.url());
    if (asked.protocol !== "blob:" && asked.origin !== new URL(url).origin) faults.push(`asked ${asked.origin}`);
  });
  page.setDefaultTimeout(30_000);
  await page.goto(url);
  return { page, done: async () => { await page.close(); assert.deepEqual(faults, []); } };
}

const visit = (page, name) => page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name, exact: true }).click();

const inDialog = (page, label) => page.getByRole("dialog").getByLabel(label, { exact: true });

const at = (hash) => `${three.nodes[0].url}/console#/${hash}`;

const redis = (...commands) => three.nodes[1].redis(...commands);

const times = (length, make) => Array.from({ length }, (_, at) => make(at));

const press = (page, name) => page.getByRole("button", { name, exact: true }).click();

const select = (page, name, option) => page.getByRole("combobox", { name }).selectOption(option);

const region = (page, name) => page.getByRole("region", { name, exact: true });

const inTree = (page, name) => page.getByRole("tree").getByTitle(name, { exact: true });

const hasValue = (page, hasText) => page.locator("pre.value").filter({ hasText }).waitFor();

async function enter(page, label, text) {
  const input = page.getByLabel(label, { exact: true });
  await input.fill(text);
  await input.press("Enter");
}

const search = (page, text) => enter(page, "Key, prefix or pattern", text);

async function find(page, key) {
  await page.evaluate((key) => (location.hash = `#/data?${new URLSearchParams({ match: key })}`), key);
  await inTree(page, key).filter({ hasText: "exact match" }).click();
}

/** Opens a dialog with this button, fills it in and confirms it. With `refusal`, expects that error and cancels. */
async function act(page, button, fields = {}, refusal) {
  await press(page, button);
  const dialog = page.getByRole("dialog");
  for (const [label, text] of Object.entries(fields)) {
    await (["Type", "Place"].includes(label) ? select(dialog, label, text) : dialog.getByLabel(label).fill(text));
  }
  await dialog.locator("[type=submit]").click();
  if (refusal) {
    await dialog.getByText(refusal).waitFor();
    await press(dialog, "Cancel");
  }
  await dialog.waitFor({ state: "detached" });
}

/** Waits until the rows begin with these. Each is a pattern, or the texts of its cells with `|` between them. */
async function beginWith(rows, expected) {
  let texts;
  await eventually("the rows", async () => {
    texts = await rows.evaluateAll((all) => all.map((row) => [...row.children].map((cell) => cell.textContent).join("|")));
    return expected.every((row, at) => (row.test ? row.test(texts[at]) : row === texts[at]));
  }).catch(() => assert.deepEqual(texts.slice(0, expected.length), expected));
}

const hasRows = (page, name, expected) => beginWith(region(page, name).locator("tbody tr:not(.details)"), expected);

/** axe-core finds nothing in the light or the dark theme, and the page fits on a phone. */
async function isAccessible(page) {
  if (await page.evaluate(() => !globalThis.axe)) await page.evaluate(axe.source);
  for (const [colorScheme, options] of [["dark", { runOnly: ["color-contrast", "link-in-text-block"] }], ["light", {}]]) {
    await page.emulateMedia({ colorScheme });
    const violations = await page.evaluate(async (options) => (await globalThis.axe.run({ ...options, resultTypes: ["violations"] })).violations, options);
    assert.deepEqual(violations.map(({ id, nodes }) => `${colorScheme}: ${id}: ${nodes.map((node) => node.html).join(" ")}`), []);
  }
  const viewport = page.viewportSize();
  await page.setViewportSize({ width: 360, height: 740 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.setViewportSize(viewport);
}

test("a browser that opens the node sees the health of its cluster", async () => {
  const { page, done } = await open(three.nodes[0].url);
  await page.getByText("All 3 nodes are up and hold the same data.").waitFor();
  assert.match(page.url(), /\/console$/);
  const rows = page.getByRole("region", { name: "Nodes" }).getByRole("row");
  assert.equal(await rows.count(), 4);
  assert.equal(await rows.getByText("up to date").count(), 3);
  await eventually("every node says how much memory it uses", async () => (await rows.getByText(/KiB|MiB|\d B$/).count()) === 3);
  for (const { ports } of three.nodes) await rows.getByText(`127.0.0.1:${ports.redis}`).waitFor();
  assert.equal(await rows.getByText("replica").count(), 2);
  await done();
});

test("the primary and its term are shown, also after a failover", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  const { primary, term } = await three.nodes[0].call("POST", "/cluster/failover", {});
  const { node, members } = await three.nodes[0].call("GET", "/cluster");
  const address = [node, ...members].find(({ id }) => id === primary).http_addr;
  const sentence = page.getByText(`The primary is ${address}, in term ${term}.`);
  await sentence.waitFor();
  const row = page.getByRole("region", { name: "Nodes" }).getByRole("row").filter({ hasText: "primary" });
  await row.getByRole("link", { name: address }).click();
  await page.getByRole("definition").getByText("primary").waitFor();
  await sentence.waitFor();

  const json = { node: { ...node, primary: false }, members: [], keys: 0, term: 7 };
  await page.route("**/cluster", (route) => route.fulfill({ json }));
  await page.getByText("This node hears no primary. The last term is 7.").waitFor();
  await done();
});

test("a full or slowed node says what to do, and garbage alone is no warning", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  let gauges;
  await page.route("**/metrics", (route) => {
    const lines = Object.entries({ limit_bytes: 100, bytes: 95, ...gauges }).map(([name, value]) => `lally_memory_${name} ${value}`);
    return route.fulfill({ body: lines.join("\n") });
  });
  for (const [now, ...texts] of [
    [{ full: 1 }, "The memory of this node is full.", "turn on eviction if this is a cache"],
    [{ slowed: 1 }, "writes are slowed down", "Raise max_memory."],
    [{ garbage_bytes: 2 }, "The memory of this node is 93 % full."],
    [{ garbage_bytes: 15 }, "All 3 nodes are up"],
  ]) {
    gauges = now;
    for (const text of texts) await page.getByText(text).waitFor();
  }
  await done();
});

test("programs still get JSON, and other sites cannot show the console", async () => {
  const answer = await fetch(three.nodes[0].url, { redirect: "manual" });
  assert.deepEqual([answer.status, (await answer.json()).code], [404, "not_found"]);
  const { headers } = await fetch(`${three.nodes[0].url}/console`);
  assert.match(headers.get("content-security-policy"), /default-src 'none'.*frame-ancestors 'none'/);
});

test("a key is added, changed, given an expiry, renamed and removed", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("made:1");
  await inDialog(page, "Value").fill('{"name":"Ada"}');
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText('"name": "Ada"').waitFor();
  await isAccessible(page);
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "made:1", quorum: "all" })).value, '{"name":"Ada"}');
  await page.getByRole("button", { name: "Edit" }).click();
  await inDialog(page, "Value").fill("Grace");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("Grace").first().waitFor();
  await page.getByRole("button", { name: "Change expiry" }).click();
  await page.getByLabel(/Expires after/).fill("90");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText(/in 1 min \d+ s/).waitFor();
  await page.getByRole("button", { name: "Edit" }).click();
  await inDialog(page, "Value").fill("Joan");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("Joan").first().waitFor();
  assert.ok((await three.nodes[1].call("POST", "/get", { key: "made:1", quorum: "all" })).expires, "it still expires");
  await act(page, "Rename", { "New name": "made:2" });
  await page.getByRole("heading", { name: "made:2" }).waitFor();
  await inTree(page, "made:2").getByText("1 min").waitFor();
  await act(page, "Remove key");
  await inTree(page, "made:2").waitFor({ state: "detached" });
  assert.match(await redis(["EXISTS", "made:1", "made:2"]), /^:0/);
  await done();
});

test("an edit keeps the line ends of a value", async () => {
  await redis(["SET", "mixed", "a\r\nb\nc\rd"]);
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await search(page, "mixed");
  await page.getByRole("treeitem", { name: /^mixed/ }).first().click();
  await press(page, "Edit");
  await inDialog(page, "Value").fill("a\nb\nnew\nc\nd");
  await press(page, "Save");
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.match(await redis(["GET", "mixed"]), /a\r\nb\nnew\rc\rd/);
  await done();
});

test("a value that somebody else has changed is not overwritten unseen", async () => {
  await three.nodes[0].call("POST", "/add", { key: "shared", value: "first", quorum: "all" });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "shared");
  await page.getByRole("button", { name: "Edit" }).click();
  await inDialog(page, "Value").fill("mine");
  await three.nodes[2].call("POST", "/add", { key: "shared", value: "theirs", quorum: "all" });
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("Somebody else has changed this value").waitFor();
  assert.equal(await page.getByLabel("Their value").textContent(), "theirs");
  await isAccessible(page);
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "theirs");
  await page.getByRole("button", { name: "Overwrite" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "mine");
  await hasValue(page, "mine");
  await three.nodes[2].call("POST", "/add", { key: "shared", value: "theirs again", quorum: "all" });
  await page.getByRole("button", { name: "Remove key" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await page.getByText("Look at the new value first").waitFor();
  await page.locator("pre.value").filter({ hasText: "theirs again" }).waitFor();
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "theirs again");
  await done();
});

test("a hash is made, and its fields are added, changed, given an expiry and removed", async () => {
  const { page, done } = await open(at("data?db=2"));
  await act(page, "New key", { Key: "user", Type: "hash", Field: "name", Value: "Ada" });
  await act(page, "New field", { Field: "city", Value: "London" });
  await act(page, "New field", { Field: "city", Value: "Paris" }, "This field exists already");
  await hasRows(page, "Fields", ["name|Ada", "city|London"]);
  await press(page, "name");
  await act(page, "Change field expiry", { "Expires after": "900" });
  await hasRows(page, "Fields", [/^name\|Ada\|in 1\d min/]);
  await isAccessible(page);
  await act(page, "Edit", { Value: "Joan" });
  await hasRows(page, "Fields", ["city|London|never", /^name\|Joan\|in 1\d min/]);
  await hasValue(page, "Joan");
  await redis(["SELECT", 2], ["HSET", "user", "name", "theirs"], ["WAIT", 2, 0]);
  await act(page, "Edit", { Value: "Grace" }, "Somebody else has changed this value");
  await act(page, "Remove field", {}, "Look at the new value first");
  await hasValue(page, "theirs");
  await act(page, "Remove field");
  assert.match(await redis(["SELECT", 2], ["HKEYS", "user"]), /\*1\s+\$4\s+city/);
  await act(page, "Remove key");
  assert.match(await redis(["SELECT", 2], ["DBSIZE"]), /:0/);
  await done();
});

test("members are added to a set and removed, whatever their bytes, and a new key does not replace it", async () => {
  const { page, done } = await open(at("data"));
  await act(page, "New key", { Key: "tags", Type: "set", Member: HOSTILE });
  await press(page, "New member");
  await inDialog(page, "Or the content of a file").setInputFiles({ name: "bytes", mimeType: "", buffer: Buffer.of(255, 0) });
  await page.getByText("Binary member of 2 B").waitFor();
  await press(page, "Save");
  await hasRows(page, "Members", [HOSTILE, "ff 00 (2 B binary)"]);
  await press(page, "ff 00 (2 B binary)");
  await isAccessible(page);
  await act(page, "Remove member");
  await act(page, "New key", { Key: "tags", Value: "v" }, "This key exists already");
  assert.match(await redis(["SMEMBERS", "tags"]), /^\*1\s+\$\d+\s+<img/);
  await done();
});

test("a large hash is shown page by page, and filtered", async () => {
  const fields = times(200, (at) => `field ${100 + at}`);
  await redis(["HSET", "large", ...fields.flatMap((field) => [field, "v"])]);
  const { page, done } = await open(at("data?key=large"));
  const seen = [];
  for (let number = 1; ; number++) {
    await page.getByText(`Page ${number}`).waitFor();
    seen.push(...(await region(page, "Fields").locator("tbody th").allTextContents()));
    if (await page.getByRole("button", { name: "Next" }).isDisabled()) break;
    await press(page, "Next");
  }
  assert.deepEqual(seen, fields);
  await enter(page, "Filter fields", "*99");
  await hasRows(page, "Fields", ["field 199|v", "field 299|v"]);
  await done();
});

test("a list is shown in order and edited, but not after its elements have moved", async () => {
  await redis(["RPUSH", "queue", "b", "7", "b", "", Buffer.of(0xff, 0), ...times(50, (at) => `job ${at + 5}`)]);
  const { page, done } = await open(at("data?key=queue"));
  await hasRows(page, "Elements", ["0|b", "1|7", "2|b", '3|""', "4|ff 00 (2 B binary)"]);
  await page.getByRole("button", { name: "b", exact: true }).last().click();
  await act(page, "Remove element");
  await hasRows(page, "Elements", ["0|b", "1|7", '2|""']);
  await press(page, "7");
  await act(page, "Edit", { Value: "8" });
  await press(page, "8");
  await redis(["LPUSH", "queue", "theirs"]);
  await act(page, "Remove element", {}, "Somebody else has changed it to b");
  await act(page, "New element", { Place: "LPUSH", Value: "mine" });
  await hasRows(page, "Elements", ["0|mine", "1|theirs", "2|b", "3|8"]);
  await press(page, "Next");
  await hasRows(page, "Elements", ["50|job 49"]);
  await isAccessible(page);
  await select(page, "Order", "down");
  await enter(page, "Skip elements", "54");
  await hasRows(page, "Elements", ["1|theirs", "0|mine"]);
  await done();
});

test("a sorted set is shown in the order of its scores, and edited", async () => {
  const few = ["inf", "top", "2", "b", "2", "a", "-inf", "z", "1e300", "large", "-1.5", Buffer.of(0xff), "10", ""];
  await redis(["ZADD", "scores", ...times(50, (at) => [1_000 - at, `m${at}`]).flat(), ...few]);
  const { page, done } = await open(at("data?key=scores"));
  const shows = (...rows) => hasRows(page, "Members by score", rows);
  await shows("0|z|-inf", "1|ff (1 B binary)|-1.5", "2|a|2", "3|b|2", '4|""|10', "5|m49|951");
  await press(page, "Next");
  await shows("50|m4|996");
  await isAccessible(page);
  await select(page, "Order", "down");
  await shows("56|top|inf", "55|large|1e+300");
  await press(page, "top");
  await act(page, "Remove member");
  await press(page, "large");
  await act(page, "Change score", { Score: "2000.1" });
  await act(page, "New member", { Score: "3000", Member: "new" });
  await shows("56|new|3000", "55|large|2000.1");
  await redis(["ZADD", "scores", 5, "large"]);
  await act(page, "Change score", { Score: "1" }, "Somebody else has changed it to 5");
  await enter(page, "Filter members", "la");
  await shows("–|large|5");
  await done();
});

test("the entries of a stream are shown page by page, added and removed", async () => {
  await redis(...times(52, (at) => ["XADD", "events", `${at + 1}-0`, "n", at + 1]));
  const { page, done } = await open(at("data?key=events"));
  await press(page, "Next");
  await hasRows(page, "Entries", ["2-0|n 2", "1-0|n 1"]);
  await press(page, "2-0");
  await isAccessible(page);
  await act(page, "Remove entry");
  await hasRows(page, "Entries", ["1-0|n 1"]);
  await select(page, "Order", "XRANGE");
  await enter(page, "Begin at", "52");
  await act(page, "New entry", { Id: "60-0", "Field 1": "item", "Value 1": HOSTILE });
  await hasRows(page, "Entries", ["52-0|n 52", `60-0|item ${HOSTILE}`]);
  await press(page, "New key");
  await select(page.getByRole("dialog"), "Type", "stream");
  await isAccessible(page);
  await done();
});

test("a stream names its oldest pending entry, which is claimed and acknowledged", async () => {
  await redis(
    ...[9, 10, 11].map((id) => ["XADD", "orders", `${id}-0`, "item", `tea ${id}`]),
    ...[["billing", 9], ["shipping", 0]].flatMap(([group, from]) => [
      ["XGROUP", "CREATE", "orders", group, from], ["XREADGROUP", "GROUP", group, "ada", "COUNT", 2, "STREAMS", "orders", ">"],
    ]),
  );
  const { page, done } = await open(at("data"));
  await select(page, "Type", "stream");
  await inTree(page, "orders").click();
  await press(page.getByText(/oldest pending entry is 9-0.*to ada of the group shipping/), "9-0");
  await hasRows(page, "Groups", ["billing|1|2|0|11-0", "shipping|1|2|1|10-0"]);
  await region(page, "Pending entries").getByText("tea 9").waitFor();
  await isAccessible(page);
  await act(page, "Claim", { "New consumer": "grace" });
  await hasRows(page, "Pending entries", [/^9-0\|grace/, /^10-0\|ada/]);
  await hasRows(page, "Consumers", [/^ada\|1/, /^grace\|1/]);
  await act(page, "Acknowledge");
  await page.getByText("The oldest pending entry is 10-0.").waitFor();
  await act(page, "Change position", { Deliver: "9" });
  await press(page, "billing");
  await act(page, "Remove group");
  await act(page, "New group", { Name: "audit" });
  await hasRows(page, "Groups", ["audit|0|0|0|11-0", /^shipping.*\|9-0$/]);
  await done();
});

test("keys form a sorted tree that works with the keyboard, and a search has the exact match first", async () => {
  await redis(["SELECT", 4], ["MSET", "user:10", "ten", "user:9", "nine", "user", "", "z:only", ""], ["EXPIRE", "user:9", 9_000], ["SADD", "user:a:1", "m"], ["RPUSH", "user:a:2", "e"]);
  const { page, done } = await open(at("data"));
  const shows = (...rows) => beginWith(page.getByRole("treeitem"), rows);
  await select(page, "Database", { label: "4 (6 keys)" });
  await shows("user:|4 keys", "a:|2 keys", /^1\|set/, /^2\|list/, /^9\|string\|2 h\|\d+ B$/, /^10\|string\|–/, /^user\|/, /^z:only\|/);
  await isAccessible(page);
  for (const key of ["ArrowDown", "ArrowLeft", "ArrowDown", "Enter"]) await page.getByRole("tree").press(key);
  await hasValue(page, "nine");
  await search(page, "user");
  await shows(/^user exact match/, "user:|4 keys");
  await search(page, "*:[2o]*");
  await shows(/^user:a:2/, /^z:only/);
  await page.goBack();
  await page.goBack();
  await hasValue(page, "nine");
  await done();
});

test("the command line completes, explains and runs commands", async () => {
  const { page, done } = await open(at("commands"));
  const input = page.getByLabel("Command", { exact: true });
  await input.fill("hgeta");
  await page.getByRole("option", { name: "HGETALL" }).waitFor();
  await input.press("Tab");
  await page.getByText("HGETALL key").waitFor();
  const replies = page.locator("samp");
  for (const [at, [line, reply]] of [
    ["select 5", /^OK$/],
    [String.raw`rpush 'my list' "\xff\n" à`, /^\(integer\) 2$/],
    ['lrange "my list" 0 -1', /^1\) "\\xff\\n"\n2\) "à"$/],
    ['get "my list"', /^\(error\) WRONGTYPE/],
    ['get "open', /Close each quote/],
    ["watch n", /needs a connection/],
    ["multi", /^OK$/],
    ["incrby n 9007199254740993", /^QUEUED$/],
    ["exec", /^1\) \(integer\) 9007199254740993$/],
    ["multi", /^OK$/],
    ["select 6", /^QUEUED$/],
    ["exec", /^1\) OK$/],
    ["exists n", /^\(integer\) 0$/],
    ["select 5", /^OK$/],
    ["help xinfo", /XINFO GROUPS key/],
  ].entries()) {
    await enter(page, "Command", line);
    assert.match(await replies.nth(at).textContent(), reply);
  }
  await input.press("ArrowUp");
  assert.equal(await input.inputValue(), "help xinfo");
  await input.fill("set k v ke");
  await page.getByRole("option", { name: "KEEPTTL" }).waitFor();
  await isAccessible(page);
  await enter(page, "Command", "flushdb");
  await page.getByText("This empties database 5").waitFor();
  assert.match(await redis(["SELECT", 5], ["DBSIZE"]), /:2/);
  await done();
});

test("messages of other nodes are shown, and one is published", async () => {
  const { page, done } = await open(at("pubsub"));
  await enter(page, "Channels or patterns", "news orders.*");
  await page.getByText("Subscribed.").waitFor();
  await redis(["PUBLISH", "orders.new", HOSTILE], ["PUBLISH", "other", "unseen"]);
  await page.getByLabel("Channel", { exact: true }).fill("news");
  await enter(page, "Message", "hello");
  await page.getByText("Sent to 1 subscriber.").waitFor();
  await hasRows(page, "Messages", [/\|news\|hello$/, /\|orders.new\|<img/]);
  await isAccessible(page);
  await hasRows(page, "Active channels", ["news|1"]);
  await press(page, "Unsubscribe");
  await eventually("the subscription ends", async () => (await redis(["PUBLISH", "news", ""])).startsWith(":0"));
  await done();
});

test("the largest key and the prefix that takes most memory are one click away", async () => {
  await redis(["SELECT", 6], ["HSET", "report:1", "pdf", "v".repeat(50_000)], ...times(30, (at) => ["SET", `cache:${at < 20 ? "page" : "api"}:${at}`, "v".repeat(5_000)]), ["WAIT", 2, 0]);
  const { page, done } = await open(at("memory?db=6"));
  await page.getByText("The scan is complete.").waitFor();
  await beginWith(page.locator(".figures div"), [/^Total.* 31 keys$/, /^Largest prefix\|cache: /, /^Largest key\|report:1 /]);
  await hasRows(page, "Memory by type", [/^string\|30\|/, /^hash\|1\|/]);
  await isAccessible(page);
  await region(page, "Memory by prefix").getByText("cache:").click();
  await hasRows(page, "Memory by prefix", [/^cache:page:\|20\|.*67 %$/, /^cache:api:\|10\|/]);
  await page.getByRole("link", { name: "All keys" }).click();
  await region(page, "Largest keys").getByText("report:1").click();
  await hasRows(page, "Fields", [/^pdf\|vvv/]);
  await done();
});

test("the hottest key, the commands, the hit rate and the clients are those of the load", async () => {
  const { page, done } = await open(at("activity"));
  await page.getByText("The sum of 3 nodes.").waitFor();
  await hasRows(page, "Hottest keys", [/^load:hot\|9\|/]);
  await page.getByLabel("Calls").check();
  await hasRows(page, "Commands", [/^GET\|/]);
  await hasRows(page, "Clients by token", [/^no token\|\d+\|[1-9]/]);
  await beginWith(page.locator(".figures div"), [/^Commands/, /^Hit rate\|9\d %/]);
  await isAccessible(page);
  await done();
});

test("the overview opens with the past of the whole cluster", async () => {
  await eventually("there is a past", async () => (await three.nodes[0].call("GET", "/history")).points.length >= 3);
  const { page, done } = await open(at(""));
  const chart = page.getByRole("figure").filter({ hasText: "Redis commands" });
  assert.match(await chart.locator("path.series-0").getAttribute("d"), /L.*L/);
  await chart.getByText(/^get [1-9]/).waitFor();
  await page.getByRole("heading", { name: /The whole cluster.* 3 nodes/ }).waitFor();
  await isAccessible(page);
  await done();
});

test("keys of other databases, binary keys, counters and empty strings are shown", async () => {
  await three.nodes[0].redis(
    ["SELECT", "12"], ["SET", "empty", ""], ["INCRBY", "counter", "5"], ["SET", Buffer.of(0xff, 1), "binary key"],
    ["SET", "a\0b", "control"], ["HSET", "hash", "", ""], ["HINCRBY", "hash", "n", "2"], ["SETBIT", "bits", 1, 1],
  );
  const { page, done } = await open(at("data?db=12"));
  await page.getByText("6 keys found").waitFor();
  const choose = (name) => inTree(page, name).click();
  for (const [name, value] of [["counter", /^5$/], ["bits", /^@$/], ["ff 01 (2 B binary)", /^binary key$/], ["a\\x00b", /^control$/], ["empty", /^$/]]) {
    await choose(name);
    await page.locator("pre.value").filter({ hasText: value }).waitFor();
  }
  await page.getByText("0 B, empty").waitFor();
  await choose("hash");
  await hasRows(page, "Fields", ['""|""', "n|2"]);
  await act(page, "New key", { Key: "new", Value: "in 12" });
  await hasValue(page, "in 12");
  await done();
});

test("an empty key, a long key, and long values and members are shown and removed", async () => {
  const [key, value] = ["k".repeat(60_000), "v".repeat(20 << 20)];
  await three.nodes[0].redis(["SELECT", "13"], ["SET", "", value], ["HSET", key, "f".repeat(100_000), "short"]);
  const { page, done } = await open(at("data?db=13"));
  await page.getByText("2 keys found").waitFor();
  for (const [name, text] of [['""', "Only the first 256 KiB"], [`${key.slice(0, 200)}…`, "short"]]) {
    await inTree(page, name).click();
    await page.getByText(text).waitFor();
    await page.getByRole("button", { name: "Remove key" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  }
  await page.getByText("0 keys found").waitFor();
  await done();
});

test("a page that is too long for one reply has fewer rows, or no values", async () => {
  await redis(["SELECT", 14], ["RPUSH", "list", ...Array(9).fill("v".repeat(1 << 20))], ["HSET", "hash", "long", "v".repeat(9 << 20)]);
  const { page, done } = await open(at("data?db=14&key=list"));
  await press(page, "Next");
  await hasRows(page, "Elements", [/^7\|v/, /^8\|v/]);
  await inTree(page, "hash").click();
  await hasRows(page, "Fields", ["long|open to see it"]);
  await redis(["SELECT", 14], ["DEL", "list", "hash"]);
  await done();
});

test("changes of lists, sorted sets and other databases are shown as they happen", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console#/live`);
  await page.getByText("Watching.").waitFor();
  const rows = page.getByRole("region", { name: "Changes" }).locator("tbody tr");
  for (const [commands, expected] of [
    [[["LPUSH", "jobs", "first", "second"]], "written|jobs|element of a list|first"],
    [[["RPOP", "jobs"]], "removed|jobs|element of a list|"],
    [[["ZINCRBY", "ranks", "2.5", "ada"]], "written|ranks|ada|score 2.5"],
    [[["SADD", "tags", Buffer.of(0xff)]], "written|tags|ff (1 B binary)|"],
    [[["SELECT", "3"], ["SET", "note", ""]], 'written|note (database 3)||""'],
    [[["INCR", "hits"]], "written|hits||1"],
  ]) {
    await three.nodes[1].redis(...commands);
    const texts = () => rows.evaluateAll((all) => all.map((row) => [...row.cells].slice(1).map((cell) => cell.textContent).join("|")));
    await eventually(expected, async () => (await texts()).includes(expected));
  }
  await done();
});

test("an error in one view breaks no other", async () => {
  await three.nodes[0].redis(["MSET", "broken:1", "one", "broken:2", "two"]);
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  const failure = page.getByText("This part cannot be shown");
  const answer = (path, json) => page.route(`**${path}`, (route) => route.fulfill({ json }));
  // One key.
  await answer("/get", { status: "success", key: "broken:1", value: { unknown: 1 }, timestamp: null });
  await find(page, "broken:1");
  await failure.waitFor();
  await page.unrouteAll();
  await find(page, "broken:2");
  await page.locator("pre.value").filter({ hasText: "two" }).waitFor();
  // One part of a page.
  await answer("/slow-requests", { requests: [null] });
  await visit(page, "Overview");
  await failure.waitFor();
  await page.getByRole("region", { name: "Nodes" }).waitFor();
  await page.unrouteAll();
  await page.getByRole("button", { name: "Try again" }).click();
  await page.getByRole("heading", { name: "Slow requests" }).waitFor();
  // A whole page.
  await answer("/cluster", { ...(await three.nodes[0].call("GET", "/cluster")), members: [null] });
  await failure.waitFor();
  await find(page, "broken:1");
  await page.locator("pre.value").filter({ hasText: "one" }).waitFor();
  await done();
});

test("nothing is lost if others count, too", async () => {
  await three.nodes[0].call("POST", "/add", { key: "visits", value: "40", quorum: "all" });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "visits");
  const add = page.getByRole("button", { name: "Add 1" });
  await add.waitFor();
  await three.nodes[2].call("POST", "/increment", { key: "visits", by: 10 });
  for (let click = 0; click < 3; click++) await add.click();
  const value = page.locator("pre.value");
  await value.filter({ hasText: "53" }).waitFor();
  await page.getByRole("button", { name: "Subtract 1" }).click();
  await value.filter({ hasText: "52" }).waitFor();
  await done();
});

test("keys and values are data, never markup", async () => {
  await three.nodes[0].call("POST", "/add", { key: HOSTILE, value: HOSTILE });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, HOSTILE);
  assert.equal(await page.locator("pre.value").textContent(), HOSTILE);
  await page.getByRole("button", { name: "Remove" }).click();
  await page.getByRole("dialog").getByText(HOSTILE).waitFor();
  assert.equal(await page.locator("img[src=x]").count(), 0);
  await done();
});

test("long, binary and image values are shown", async () => {
  await three.nodes[0].call("POST", "/add", { key: "long", value: "x".repeat(1 << 20) });
  await three.nodes[0].call("POST", "/add", { key: "picture", value: { base64: PNG } });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "long");
  const value = page.locator("pre.value");
  await value.waitFor();
  assert.equal((await value.textContent()).length, 256 * 1024);
  await page.getByRole("button", { name: "Show all" }).click();
  await eventually("all of it", async () => (await value.textContent()).length === 1 << 20);
  await find(page, "picture");
  const image = page.getByAltText("The value of this key");
  await eventually("the image is drawn", () => image.evaluate((drawn) => drawn.naturalWidth === 1));
  await page.getByLabel("Hex").check();
  await page.locator("pre.value").filter({ hasText: "89 50 4e 47" }).waitFor();
  await done();
});

test("changes are shown as they happen, until the page is paused", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Live");
  await page.getByLabel("Changes of keys that begin with").fill("live:");
  await page.getByRole("button", { name: "Watch" }).click();
  await page.getByText("Watching.").waitFor();
  const changes = page.getByRole("region", { name: "Changes" });
  await eventually("a change is shown", async () => {
    await three.nodes[1].call("POST", "/add", { key: "other", value: "v" });
    await three.nodes[1].call("POST", "/add", { key: "live:1", value: "v" });
    return (await changes.getByText("live:1").count()) > 0;
  });
  assert.equal(await changes.getByText("other").count(), 0);
  await page.getByRole("button", { name: "Pause" }).click();
  await three.nodes[1].call("POST", "/add", { key: "live:2", value: "v" });
  await page.getByText("Paused.").waitFor();
  await page.getByRole("button", { name: "Continue" }).click();
  await changes.getByText("live:2").first().waitFor();
  await isAccessible(page);
  await done();
});

test("a node shows its settings, and an operator acts on it", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Nodes");
  const settings = page.getByRole("region", { name: "Settings" });
  await settings.getByRole("row", { name: /http_port \d+ command line --http-port/ }).waitFor();
  await isAccessible(page);
  await page.getByRole("button", { name: "Compact the log" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Compact" }).click();
  await page.getByText("The log is compacted").waitFor();
  await page.getByRole("button", { name: "Change the log level" }).click();
  await page.getByRole("dialog").getByRole("combobox").selectOption("error");
  await page.getByRole("dialog").getByRole("button", { name: "Change" }).click();
  await page.getByText("The log level is error.").waitFor();
  await page.getByRole("button", { name: "Download a backup" }).click();
  const download = page.waitForEvent("download");
  await page.getByRole("dialog").getByRole("button", { name: "Download" }).click();
  assert.equal((await download).suggestedFilename(), "lally.snap");
  await done();
});

test("any call can be tried, and is shown as a command", async () => {
  await three.nodes[0].call("POST", "/add", { key: "greeting", value: "it's me" });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Requests");
  await page.getByLabel("Call").selectOption(await page.getByRole("option", { name: "POST /get:" }).getAttribute("value"));
  await page.getByLabel(/Quorum/).fill("majority");
  const command = page.getByLabel("Command", { exact: true });
  await eventually("the command has the quorum", async () => (await command.textContent()).includes('"quorum":"majority"'));
  await page.getByRole("button", { name: "Send" }).click();
  await page.getByText(/HTTP 200 after/).waitFor();
  await isAccessible(page);
  const shown = JSON.parse(await page.getByLabel("Response").textContent());
  assert.deepEqual([shown.value, shown.quorum.required], ["it's me", 2]);
  const printed = execFileSync("sh", ["-c", `${await command.textContent()} -s`], { encoding: "utf8" });
  assert.equal(JSON.parse(printed).value, "it's me");
  await done();
});

test("the page recovers when its node was killed and comes back", async () => {
  const [first, , third] = three.nodes;
  const { page, done } = await open(`${first.url}/console`);
  await page.getByText("All 3 nodes are up").waitFor();
  await third.kill();
  await page.getByText(/2 of 3 nodes are up\. .* is down/).waitFor();
  await first.call("POST", "/add", { key: "missed", value: "v" });
  await page.getByText("No, better not:").waitFor();
  await find(page, "missed");
  await page.getByRole("region", { name: "Copies" }).getByText(/the node is down|timed out|reach/).waitFor();
  await third.start();
  await visit(page, "Overview");
  await page.getByText("All 3 nodes are up").waitFor();
  await first.kill();
  const problem = page.getByRole("alert").filter({ hasText: "This node does not answer" });
  await problem.waitFor();
  await first.start();
  await problem.waitFor({ state: "detached" });
  await page.getByText("All 3 nodes are up").waitFor();
  await done();
});

test("a reader's token shows data and no way to change it, and a token with prefixes shows only its keys", async () => {
  const tokens = join(three.root, "tokens.yml");
  const create = (name, role, ...more) =>
    execFileSync(BINARY, ["token", "new", name, "--role", role, "--file", tokens, ...more], { encoding: "utf8" }).trim();
  const [reader, writer] = [create("reader", "read"), create("writer", "write", "--prefix", "k", "--prefix", "map")];
  const guarded = await cluster(1, ["--tokens", tokens]);
  try {
    const [node] = guarded.nodes;
    const headers = { authorization: `Bearer ${writer}`, "content-type": "application/json" };
    for (const body of ['{"key":"k","value":"1"}', '{"key":"map","member":"field","value":"1"}']) {
      await fetch(`${node.url}/add`, { method: "POST", headers, body });
    }
    const { page, done } = await open(`${node.url}/console`);
    await page.getByLabel("Token").fill("wrong");
    await page.getByRole("button", { name: "Continue" }).click();
    await page.getByText("The node does not know this token").waitFor();
    await page.getByLabel("Token").fill(reader);
    await page.getByRole("button", { name: "Continue" }).click();
    await page.getByText("This node is healthy").waitFor();
    await find(page, "k");
    await page.getByText("Where is it?").waitFor();
    const seesNoEdits = async () => {
      for (const name of ["Edit", "Remove", "Rename", "New", "Repair", "Change", "Add", "Subtract"]) {
        assert.equal(await page.getByRole("button", { name }).count(), 0, name);
      }
    };
    await seesNoEdits();
    await find(page, "map");
    await page.getByRole("button", { name: "field" }).click();
    await page.getByText("Show as").waitFor();
    await seesNoEdits();
    await visit(page, "Command line");
    await enter(page, "Command", "del k");
    await page.getByText("(error) NOPERM").waitFor();
    const tab = await context.newPage();
    await tab.goto(`${node.url}/console`);
    await tab.getByLabel("Token").waitFor();
    await tab.close();
    await press(page, "Sign out");
    await enter(page, "Token", writer);
    await visit(page, "Data");
    await page.getByText("1 key found").waitFor();
    await visit(page, "Memory");
    await select(page, "Prefix", "map");
    await hasRows(page, "Largest keys", [/^map\|hash/]);
    await visit(page, "Command line");
    assert.doesNotMatch(await page.getByRole("log").textContent(), /NOPERM/);
    await done();
  } finally {
    await guarded.stop();
  }
});

test("the tree scans, draws and asks a bounded amount, however many keys there are", async () => {
  const { nodes: [node], stop } = await cluster(1);
  try {
    for (let from = 0; from < KEYS; from += 1_000) await node.redis(["MSET", ...times(1_000, (at) => [`key:${from + at}`, "v"]).flat()]);
    const { page, done } = await open(`${node.url}/console#/live`);
    const commands = [];
    page.on("request", (request) => request.url().endsWith("/redis") && commands.push(...request.postDataJSON().commands));
    const began = performance.now();
    await visit(page, "Data");
    await page.getByRole("button", { name: "Scan more" }).waitFor();
    console.log(`first scan among ${KEYS} keys: ${Math.round(performance.now() - began)} ms`);
    await page.getByText(/^1[01],\d+ keys found so far/).waitFor();
    await page.getByRole("tree").press("End");
    await page.locator(".row.active").getByText("string").waitFor();
    assert.equal(await page.getByRole("treeitem").count(), 50);
    assert.ok(commands.length < 1_500, String(commands.length));
    await press(page, "Scan more");
    await page.getByText(/^2\d,\d+ keys found/).waitFor();
    await search(page, "key:1");
    await beginWith(page.getByRole("treeitem"), [/^key:1 exact match/]);
    await visit(page, "Memory");
    await hasRows(page, "Memory by prefix", [new RegExp(`^key:\\|${KEYS.toLocaleString("en-US")}\\|`)]);
    await done();
  } finally {
    await stop();
  }
});

test("a partitioned cluster shows all its keys, its map, moves and missing copies, also on a phone", async () => {
  const { nodes, stop } = await cluster(2, ["--copies", "1", "--transfer-rate", "1KiB"]);
  try {
    const { page, done } = await open(`${nodes[0].url}/console`);
    await page.getByText("All 2 nodes are up and in sync.").waitFor();
    await visit(page, "Partitions");
    await page.getByRole("img", { name: "primary: 2,048; other copy: 0; moving here: 0" }).nth(1).waitFor();

    // So much data takes minutes to move.
    await nodes[0].redis(...Array.from({ length: 200 }, (_, at) => ["SET", `key:${at}`, "v".repeat(10_000)]));
    await visit(page, "Overview");
    await page.getByText("primary of 2,048 partitions").nth(1).waitFor();
    await visit(page, "Data");
    await beginWith(page.getByRole("treeitem"), ["key:|200 keys", ...times(20, (at) => new RegExp(`^${at}\\|string`))]);
    await visit(page, "Memory");
    await hasRows(page, "Memory by prefix", [/^key:\|200\|/]);
    await visit(page, "Partitions");
    const { node } = await nodes[1].call("GET", "/cluster");
    assert.equal((await nodes[0].call("POST", "/layout", { action: "remove", node: node.id })).status, "success");
    await page.getByRole("img", { name: /moving here: [1-9]/ }).waitFor();
    await page.getByRole("list", { name: "Moves" }).getByText(`to ${new URL(nodes[0].url).host}: `).first().waitFor();
    await nodes[1].kill();
    await page.getByText("Requests for their keys fail.").waitFor();
    await isAccessible(page);
    await done();
  } finally {
    await stop();
  }
});
