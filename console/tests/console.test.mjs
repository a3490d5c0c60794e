// The console in a real browser, in front of real nodes.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, before, test } from "node:test";
import { join } from "node:path";
import axe from "axe-core";
import { browser, cluster, eventually, inSync } from "./cluster.mjs";

const HOSTILE = "<img src=x onerror=alert(1)>";
const PNG = "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR4nGP4z8DwHwAFAAH/iZk9HQAAAABJRU5ErkJggg==";
const KEYS = Number(process.env.LALLY_CONSOLE_KEYS ?? 20_000);

let chromium, three;

before(async () => {
  chromium = await browser();
  three = await cluster(3);
  await inSync(three.nodes[0], 3);
});

after(async () => {
  await chromium?.close();
  await three?.stop();
});

/** A new tab. Fails the test if the page breaks its own rules, asks another host, or runs somebody's script. */
async function open(url, options = {}) {
  const context = await chromium.newContext(options);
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
  return { page, context, done: async () => { await context.close(); assert.deepEqual(faults, []); } };
}

const visit = (page, name) => page.getByRole("navigation", { name: "Pages" }).getByRole("link", { name, exact: true }).click();

const inDialog = (page, label) => page.getByRole("dialog").getByLabel(label, { exact: true });

async function find(page, key) {
  await visit(page, "Data");
  await page.getByLabel("Keys that begin with").fill(key);
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByRole("region", { name: "Keys", exact: true }).getByRole("button", { name: key, exact: true }).click();
}

/** Waits until the table in this region has these rows, or begins with them. */
async function hasRows(page, region, expected, from = 0) {
  const rows = page.getByRole("region", { name: region, exact: true }).locator("tbody tr");
  await rows.nth(from + expected.length - 1).waitFor();
  const texts = await rows.evaluateAll((all) => all.map((row) => [...row.cells].map((cell) => cell.textContent).join("|")));
  assert.deepEqual(texts.slice(from, from + expected.length), expected);
}

test("a browser that opens the node sees the health of its cluster", async () => {
  const { page, done } = await open(three.nodes[0].url);
  await page.getByText("All 3 members are up and hold the same data.").waitFor();
  assert.match(page.url(), /\/console$/);
  const members = page.getByRole("region", { name: "Members" }).getByRole("row");
  assert.equal(await members.count(), 4);
  assert.equal(await members.getByText("up to date").count(), 3);
  await eventually("every member says how much memory it uses", async () => (await members.getByText(/KiB|MiB|\d B$/).count()) === 3);
  await eventually("the charts are drawn", async () => (await page.locator("figure.chart canvas").count()) === 6);
  await done();
});

test("the home node and its term are shown, also after a failover", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  const { home, term } = await three.nodes[0].call("POST", "/cluster/failover", {});
  const { node, members } = await three.nodes[0].call("GET", "/cluster");
  const address = [node, ...members].find(({ id }) => id === home).http_addr;
  const sentence = page.getByText(`The home node is ${address}, in term ${term}.`);
  await sentence.waitFor();
  const row = page.getByRole("region", { name: "Members" }).getByRole("row").filter({ hasText: "home node" });
  await row.getByRole("link", { name: address }).click();
  await page.getByRole("definition").getByText("home node").waitFor();
  await sentence.waitFor();

  const json = { node: { ...node, home: false }, members: [], keys: 0, term: 7 };
  await page.route("**/cluster", (route) => route.fulfill({ json }));
  await page.getByText("This node hears no home node. The last term is 7.").waitFor();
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
    [{ garbage_bytes: 15 }, "All 3 members are up"],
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

test("a key is added, changed, given an expiry and removed", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("made:1");
  await inDialog(page, "Value").fill('{"name":"Ada"}');
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText('"name": "Ada"').waitFor();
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
  await page.getByRole("button", { name: "Remove" }).click();
  const dialog = page.getByRole("dialog");
  await dialog.getByText("made:1").waitFor();
  await dialog.getByRole("button", { name: "Remove" }).click();
  await dialog.waitFor({ state: "detached" });
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "made:1", quorum: "all" })).value, null);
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
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "theirs");
  await page.getByRole("button", { name: "Overwrite" }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "mine");
  await three.nodes[2].call("POST", "/add", { key: "shared", value: "theirs again", quorum: "all" });
  await page.getByRole("button", { name: "Remove key" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await page.getByText("Look at the new value first").waitFor();
  await page.locator("pre.value").filter({ hasText: "theirs again" }).waitFor();
  assert.equal((await three.nodes[1].call("POST", "/get", { key: "shared", quorum: "all" })).value, "theirs again");
  await done();
});

test("a map is made, and its fields are added, changed and removed", async () => {
  const fields = async () => {
    const { members } = await three.nodes[1].call("POST", "/members", { key: "user", quorum: "all" });
    return Object.fromEntries(members.map(({ member, value }) => [member, value]));
  };
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("user");
  await page.getByRole("dialog").getByRole("combobox").selectOption("map");
  await inDialog(page, "Field").fill("name");
  await inDialog(page, "Value").fill("Ada");
  await page.getByRole("button", { name: "Save" }).click();
  const table = page.getByRole("region", { name: "Fields" });
  await table.getByRole("row", { name: "name Ada" }).waitFor();
  await page.getByRole("button", { name: "New field" }).click();
  await inDialog(page, "Field").fill("city");
  await inDialog(page, "Value").fill("London");
  await page.getByRole("button", { name: "Save" }).click();
  await table.getByRole("row", { name: "city London" }).waitFor();
  assert.deepEqual(await fields(), { name: "Ada", city: "London" });
  await table.getByRole("button", { name: "name" }).click();
  await table.getByRole("button", { name: "Edit" }).click();
  await inDialog(page, "Value").fill("Grace");
  await three.nodes[2].call("POST", "/add", { key: "user", member: "name", value: "theirs", quorum: "all" });
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("Somebody else has changed this value").waitFor();
  assert.equal((await fields()).name, "theirs");
  await page.getByRole("button", { name: "Overwrite" }).click();
  await table.getByRole("row", { name: "name Grace" }).waitFor();
  await page.getByRole("button", { name: "Remove field" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await table.getByText("Grace").first().waitFor({ state: "detached" });
  assert.deepEqual(await fields(), { city: "London" });
  await page.getByRole("button", { name: "Change expiry" }).click();
  await page.getByLabel(/Expires after/).fill("90");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText(/in 1 min \d+ s/).waitFor();
  await page.getByRole("button", { name: "Remove key" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await table.waitFor({ state: "detached" });
  assert.deepEqual(await fields(), {});
  await done();
});

test("elements are added to a set and removed, whatever their bytes", async () => {
  const elements = async () =>
    (await three.nodes[1].call("POST", "/members", { key: "tags", quorum: "all" })).members.map(({ member }) => member);
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("tags");
  await page.getByRole("dialog").getByRole("combobox").selectOption("set");
  await inDialog(page, "Element").fill(HOSTILE);
  await page.getByRole("button", { name: "Save" }).click();
  const table = page.getByRole("region", { name: "Elements" });
  await table.getByRole("button", { name: HOSTILE }).waitFor();
  await page.getByRole("button", { name: "New element" }).click();
  await inDialog(page, "Or the content of a file").setInputFiles({ name: "bytes", mimeType: "", buffer: Buffer.from([255, 0]) });
  await page.getByText("Binary element of 2 B").waitFor();
  await page.getByRole("button", { name: "Save" }).click();
  await table.getByRole("button", { name: "ff 00 (2 B binary)" }).waitFor();
  assert.deepEqual(await elements(), [HOSTILE, { base64: "/wA=" }]);
  await page.getByRole("button", { name: "Remove element" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await table.getByRole("button", { name: "ff 00 (2 B binary)" }).waitFor({ state: "detached" });
  assert.deepEqual(await elements(), [HOSTILE]);
  await done();
});

test("a key that holds something else is not replaced", async () => {
  await three.nodes[0].call("POST", "/add", { key: "taken", member: "element", quorum: "all" });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Data");
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("taken");
  await inDialog(page, "Value").fill("v");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("This key holds something of another type").waitFor();
  assert.equal((await three.nodes[1].call("POST", "/members", { key: "taken", quorum: "all" })).members.length, 1);
  await done();
});

test("a large map is shown page by page", async () => {
  const add = (_, at) => ({ add: { key: "large", member: `field ${String(at).padStart(3, "0")}`, value: "v" } });
  await three.nodes[0].call("POST", "/batch", { operations: Array.from({ length: 250 }, add) });
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "large");
  await page.getByText("more than 100 fields").waitFor();
  await page.getByRole("button", { name: "More fields" }).click();
  await page.getByText("more than 200 fields").waitFor();
  await page.getByRole("button", { name: "More fields" }).click();
  await page.getByText("250 fields").waitFor();
  await page.getByRole("button", { name: "field 249" }).waitFor();
  assert.equal(await page.getByRole("button", { name: "More fields" }).count(), 0);
  await done();
});

test("a list is shown in order, and an element is removed", async () => {
  const [node] = three.nodes;
  const failures = async () => /code="wrong_type".*/.exec(await (await fetch(`${node.url}/metrics`)).text())?.[0];
  const failuresBefore = await failures();
  await node.redis(["RPUSH", "queue", "b", "7", "", Buffer.of(0xff, 0)], ["LPUSH", "queue", "a"], ["LINSERT", "queue", "AFTER", "a", "b"]);
  const { page, done } = await open(`${node.url}/console`);
  await find(page, "queue");
  await hasRows(page, "Elements", ["0|a", "1|b", "2|b", "3|7", '4|""', "5|ff 00 (2 B binary)"]);
  await page.getByText("6 elements").waitFor();
  assert.equal(await failures(), failuresBefore, "looking at a list is not an error");
  await page.getByRole("button", { name: "7", exact: true }).click();
  assert.equal(await page.locator("pre.value").textContent(), "7");
  assert.equal(await page.getByRole("button", { name: /Add 1|Edit|New element/ }).count(), 0);
  await page.getByRole("button", { name: "Remove element" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await page.getByText("5 elements").waitFor();
  assert.match(await node.redis(["LPOS", "queue", "7"]), /^\$-1/);
  await done();
});

test("a sorted set is shown in the order of its scores, also beyond a page of the API", async () => {
  const many = Array.from({ length: 250 }, (_, at) => [String(1_000 - at), `m${at}`]).flat();
  const few = ["inf", "top", "2", "b", "2", "a", "-inf", "z", "1e300", "large", "-1.5", Buffer.of(0xff), "10", ""];
  await three.nodes[0].redis(["ZADD", "scores", ...many, ...few]);
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "scores");
  await hasRows(page, "Members by score", ["0|z|-inf", "1|ff (1 B binary)|-1.5", "2|a|2", "3|b|2", '4|""|10', "5|m249|751"]);
  await page.getByText("257 members").waitFor();
  for (let click = 0; click < 2; click++) await page.getByRole("button", { name: "More members" }).click();
  await hasRows(page, "Members by score", ["254|m0|1000", "255|large|1e+300", "256|top|inf"], 254);
  await page.getByRole("button", { name: "z", exact: true }).click();
  await page.getByRole("button", { name: "Remove member" }).click();
  await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  await page.getByText("256 members").waitFor();
  await done();
});

test("a stream shows its entries, without its groups", async () => {
  await three.nodes[0].redis(["XGROUP", "CREATE", "orders", "g", "$", "MKSTREAM"], ["XADD", "orders", "5-1", "item", "tea"]);
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await find(page, "orders");
  await hasRows(page, "Messages", ['5-1|["item","tea"]']);
  await done();
});

test("keys of other databases, binary keys, counters and empty strings are shown", async () => {
  await three.nodes[0].redis(
    ["SELECT", "12"], ["SET", "empty", ""], ["INCRBY", "counter", "5"], ["SET", Buffer.of(0xff, 1), "binary key"],
    ["SET", "a\0b", "control"], ["HSET", "hash", "", ""], ["HINCRBY", "hash", "n", "2"],
  );
  const { page, done } = await open(`${three.nodes[0].url}/console#/data`);
  await page.getByLabel("Redis database").selectOption("12");
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByText("5 keys shown").waitFor();
  const choose = (name) => page.getByRole("button", { name: `${name} (database 12)`, exact: true }).click();
  for (const [name, value] of [["counter", /^5$/], ["ff 01 (2 B binary)", /^binary key$/], ["a\\x00b", /^control$/], ["empty", /^$/]]) {
    await choose(name);
    await page.locator("pre.value").filter({ hasText: value }).waitFor();
  }
  await page.getByText("0 B, empty").waitFor();
  await choose("hash");
  await hasRows(page, "Fields", ['""|""', "n|2"]);
  await page.getByRole("button", { name: "New key" }).click();
  await inDialog(page, "Key").fill("new");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByRole("heading", { name: "new (database 12)" }).waitFor();
  await done();
});

test("an empty key, a long key, and long values and members are shown and removed", async () => {
  const [key, value] = ["k".repeat(60_000), "v".repeat(20 << 20)];
  await three.nodes[0].redis(["SELECT", "13"], ["SET", "", value], ["HSET", key, "f".repeat(100_000), "short"]);
  const { page, done } = await open(`${three.nodes[0].url}/console#/data`);
  await page.getByLabel("Redis database").selectOption("13");
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByText("2 keys shown").waitFor();
  for (const [name, text] of [['""', "Only the first 256 KiB"], [`${key.slice(0, 200)}…`, "short"]]) {
    await page.getByRole("button", { name: `${name} (database 13)`, exact: true }).click();
    await page.getByText(text).waitFor();
    await page.getByRole("button", { name: "Remove key" }).click();
    await page.getByRole("dialog").getByRole("button", { name: "Remove" }).click();
  }
  await page.getByText("0 keys shown").waitFor();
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
  await answer("/batch", { results: [{ status: "success", key: "broken:1", value: { unknown: 1 }, timestamp: null }] });
  await find(page, "broken:1");
  await failure.waitFor();
  await page.unrouteAll();
  await find(page, "broken:2");
  await page.locator("pre.value").filter({ hasText: "two" }).waitFor();
  // One part of a page.
  await answer("/slow-requests", { requests: [null] });
  await visit(page, "Overview");
  await failure.waitFor();
  await page.getByRole("region", { name: "Members" }).waitFor();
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
  await done();
});

test("a node shows its settings, and an operator acts on it", async () => {
  const { page, done } = await open(`${three.nodes[0].url}/console`);
  await visit(page, "Nodes");
  const settings = page.getByRole("region", { name: "Settings" });
  await settings.getByRole("row", { name: /http_port \d+ command line --http-port/ }).waitFor();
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
  await page.getByLabel("Call").selectOption({ label: "POST /get: Reads a key from as many replicas as the quorum says" });
  await page.getByLabel(/Quorum/).fill("majority");
  const command = page.getByLabel("Command");
  await eventually("the command has the quorum", async () => (await command.textContent()).includes('"quorum":"majority"'));
  await page.getByRole("button", { name: "Send" }).click();
  await page.getByText(/HTTP 200 after/).waitFor();
  const shown = JSON.parse(await page.getByLabel("Response").textContent());
  assert.deepEqual([shown.value, shown.quorum.required], ["it's me", 2]);
  const printed = execFileSync("sh", ["-c", `${await command.textContent()} -s`], { encoding: "utf8" });
  assert.equal(JSON.parse(printed).value, "it's me");
  await done();
});

test("the page recovers when its node was killed and comes back", async () => {
  const [first, , third] = three.nodes;
  const { page, done } = await open(`${first.url}/console`);
  await page.getByText("All 3 members are up").waitFor();
  await third.kill();
  await page.getByText(/2 of 3 members are up\. .* is down/).waitFor();
  await first.call("POST", "/add", { key: "missed", value: "v" });
  await page.getByText("No, better not:").waitFor();
  await find(page, "missed");
  await page.getByRole("region", { name: "Copies" }).getByText(/the member is down|timed out|reach/).waitFor();
  await third.start();
  await visit(page, "Overview");
  await page.getByText("All 3 members are up").waitFor();
  await first.kill();
  const problem = page.getByRole("alert").filter({ hasText: "This node does not answer" });
  await problem.waitFor();
  await first.start();
  await problem.waitFor({ state: "detached" });
  await page.getByText("All 3 members are up").waitFor();
  await done();
});

test("a reader's token shows data and no way to change it", async () => {
  const lally = process.env.LALLY_BINARY ?? new URL("../../target/debug/lally", import.meta.url).pathname;
  const tokens = join(three.root, "tokens.yml");
  const create = (name, role) =>
    execFileSync(lally, ["token", "new", name, "--role", role, "--file", tokens], { encoding: "utf8" }).trim();
  const [reader, writer] = [create("reader", "read"), create("writer", "write")];
  const guarded = await cluster(1, ["--tokens", tokens]);
  try {
    const [node] = guarded.nodes;
    const headers = { authorization: `Bearer ${writer}`, "content-type": "application/json" };
    for (const body of ['{"key":"k","value":"1"}', '{"key":"map","member":"field","value":"1"}']) {
      await fetch(`${node.url}/add`, { method: "POST", headers, body });
    }
    const { page, context, done } = await open(`${node.url}/console`);
    await page.getByLabel("Token").fill("wrong");
    await page.getByRole("button", { name: "Continue" }).click();
    await page.getByText("The node does not know this token").waitFor();
    await page.getByLabel("Token").fill(reader);
    await page.getByRole("button", { name: "Continue" }).click();
    await page.getByText("This node is healthy").waitFor();
    await find(page, "k");
    await page.getByText("Where is it?").waitFor();
    const seesNoEdits = async () => {
      for (const name of ["Edit", "Remove", "New", "Repair", "Change", "Add", "Subtract"]) {
        assert.equal(await page.getByRole("button", { name }).count(), 0, name);
      }
    };
    await seesNoEdits();
    await find(page, "map");
    await page.getByRole("button", { name: "field" }).click();
    await page.getByText("Show as").waitFor();
    await seesNoEdits();
    const tab = await context.newPage();
    await tab.goto(`${node.url}/console`);
    await tab.getByLabel("Token").waitFor();
    await done();
  } finally {
    await guarded.stop();
  }
});

test("the first page of a prefix takes few requests, however many keys there are", async () => {
  const many = await cluster(1);
  try {
    const [node] = many.nodes;
    // One key in a hundred has the prefix.
    const name = (number) => `${number % 100 === 0 ? "rare" : "key"}:${number}`;
    const batch = (from) => ({
      operations: Array.from({ length: 1_000 }, (_, at) => ({ add: { key: name(from + at), value: "v" } })),
    });
    let next = 0;
    const load = async () => {
      while (next < KEYS) await node.call("POST", "/batch", batch((next += 1_000) - 1_000));
    };
    await Promise.all(Array.from({ length: 8 }, load));
    const { page, done } = await open(`${node.url}/console`);
    await visit(page, "Data");
    await page.getByRole("button", { name: "More keys" }).waitFor();
    await page.getByLabel("Keys that begin with").fill("rare:");
    const times = [];
    let requests = 0;
    page.on("request", (request) => (requests += Number(request.url().endsWith("/keys"))));
    for (let round = 0; round < 5; round++) {
      const listed = page.waitForResponse((response) => response.url().endsWith("/keys"));
      const began = performance.now();
      await page.getByRole("button", { name: "Search" }).click();
      await listed;
      await page.getByRole("button", { name: /^rare:/ }).first().waitFor();
      times.push(performance.now() - began);
    }
    console.log(`first page of a prefix among ${KEYS} keys: ${times.map(Math.round).join(", ")} ms`);
    assert.ok(requests <= 2 * times.length, String(requests));
    await done();
  } finally {
    await many.stop();
  }
});

test("the map shows partitions, moves and missing copies, also on a phone", async () => {
  const { nodes, stop } = await cluster(2, ["--copies", "1", "--transfer-rate", "1KiB"]);
  try {
    const { page, done } = await open(`${nodes[0].url}/console`, { viewport: { width: 360, height: 740 } });
    await page.getByText("All 2 members are up and in sync.").waitFor();
    await visit(page, "Partitions");
    await page.getByRole("img", { name: "home node: 2,048; other copy: 0; moving here: 0" }).nth(1).waitFor();

    // So much data takes minutes to move.
    await nodes[0].redis(...Array.from({ length: 200 }, (_, at) => ["SET", `key:${at}`, "v".repeat(10_000)]));
    const { node } = await nodes[1].call("GET", "/cluster");
    assert.equal((await nodes[0].call("POST", "/layout", { action: "remove", node: node.id })).status, "success");
    await page.getByRole("img", { name: /moving here: [1-9]/ }).waitFor();
    await page.getByRole("list", { name: "Moves" }).getByText(`to ${new URL(nodes[0].url).host}: `).first().waitFor();
    await nodes[1].kill();
    await page.getByText("Requests for their keys fail.").waitFor();

    await page.evaluate(axe.source);
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      assert.deepEqual((await page.evaluate(() => globalThis.axe.run())).violations, []);
    }
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
    await done();
  } finally {
    await stop();
  }
});

for (const colorScheme of ["light", "dark"]) {
  test(`every page is accessible, ${colorScheme}`, async () => {
    await three.nodes[0].call("POST", "/add", { key: "greeting", value: '{"a":1}', ttl_ms: 600_000 });
    const { page, done } = await open(`${three.nodes[0].url}/console`, { colorScheme });
    const check = async (what) => {
      await page.evaluate(axe.source);
      const { violations } = await page.evaluate(() => globalThis.axe.run());
      const said = violations.map(({ id, nodes }) => `${what}: ${id}: ${nodes.map((node) => node.html).join(" ")}`);
      assert.deepEqual(said, []);
    };
    for (const name of ["Overview", "Data", "Live", "Nodes", "Requests"]) {
      await visit(page, name);
      await page.getByRole("heading", { level: 1, name: name === "Overview" ? "Cluster" : name }).waitFor();
      await check(name);
    }
    await find(page, "greeting");
    await page.getByText("Where is it?").waitFor();
    await check("a value");
    await page.getByRole("button", { name: "Edit" }).click();
    await check("the editor");
    await page.getByRole("button", { name: "Cancel" }).click();
    for (const member of ["field", HOSTILE, "", { base64: "/wA=" }]) {
      await three.nodes[0].call("POST", "/add", { key: "map", member, value: "1" });
      await three.nodes[0].call("POST", "/add", { key: "set", member });
    }
    for (const key of ["map", "set"]) {
      await find(page, key);
      await page.getByRole("button", { name: HOSTILE }).click();
      await page.getByText("Show as").waitFor();
      await check(`a ${key}`);
      await page.getByRole("button", { name: /New (field|element)/ }).click();
      await check(`the editor of a ${key}`);
      await page.getByRole("button", { name: "Cancel" }).click();
    }
    await three.nodes[0].redis(["DEL", "list"], ["RPUSH", "list", HOSTILE, ""], ["ZADD", "sorted", "1", HOSTILE, "2", ""]);
    for (const key of ["list", "sorted"]) {
      await find(page, key);
      await page.getByRole("button", { name: HOSTILE }).click();
      await page.getByText("Show as").waitFor();
      await check(key);
    }
    await done();
  });
}
