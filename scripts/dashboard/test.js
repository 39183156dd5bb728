// Uses the dashboard of real nodes in a real browser: see scripts/run dashboard.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";

import { fromSources, startBrowser } from "./browser.js";
import { madeUp } from "./made_up.js";
import { Client, Nodes, sleep, until } from "./nodes.js";

const AXE = readFileSync(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");
const WIDE = { width: 1440, height: 900 };
const NARROW = { width: 390, height: 844 };
/** A key and a client's name that a careless page would run. */
const NASTY = "<img src=x onerror=document.title='run'>";

/** A key that would reverse the text around it. */
const REVERSING = "evil\u202egnp.exe";

const isShort = process.argv.includes("--short");
const began = Date.now();

/** @param {string} what */
function done(what) {
  console.log(`${((Date.now() - began) / 1000).toFixed(1).padStart(5)} s  ${what}`);
}

/** A page whose every complaint fails the test. */
async function open(browser, url, { size = WIDE, dark = false, answer = null, hidden = false } = {}) {
  const context = await browser.newContext({ viewport: size, colorScheme: dark ? "dark" : "light", reducedMotion: "reduce" });
  const page = await context.newPage();
  await fromSources(page);
  page.complaints = [];
  page.on("pageerror", (error) => page.complaints.push(String(error)));
  page.on("console", (message) => {
    // Browsers tell every refusal themselves.
    if (message.type() === "error" && !message.text().includes("Failed to load resource")) page.complaints.push(message.text());
  });
  if (hidden) await page.addInitScript(() => Object.defineProperty(document, "hidden", { get: () => true }));
  if (answer) await page.route("**/v1/dashboard", (route) => route.fulfill({ json: answer() }));
  await page.goto(url);
  return page;
}

async function close(page) {
  assert.deepEqual(page.complaints, []);
  await page.context().close();
}

/** The rules of WCAG and those of good practice, as far as a program can tell. */
async function isAccessible(page, what) {
  // The page's own policy lets no strange script in; the browser's protocol does.
  await page.evaluate(AXE);
  const found = await page.evaluate(() => globalThis.axe.run());
  const faults = found.violations.map((fault) => `${fault.id}: ${fault.nodes.map((node) => `${node.target} ${node.failureSummary}`).join("; ")}`);
  assert.deepEqual(faults, [], what);
  const tooWide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
  assert.ok(tooWide <= 0, `${what} is ${tooWide} pixels too wide`);
}

const headline = (page) => page.locator("#headline").textContent();

/** Clients with a key that many ask for, and slow commands. */
async function busy(nodes) {
  const clients = nodes.members.map((member) => new Client(member.port));
  clients[0].ask("CLIENT", "SETNAME", "<b>shop</b>");
  // A busy machine is slow with everything: only this is to be there.
  for (const client of clients) client.ask("CONFIG", "SET", "SCOPE", "NODE", "slowlog-log-slower-than", client === clients[0] ? "0" : "-1");
  await sleep(300);
  clients[0].ask("ECHO", NASTY);
  clients[0].ask("CONFIG", "SET", "slowlog-log-slower-than", "-1");
  clients[0].ask("FT.CREATE", "<i>products</i>", "PREFIX", "1", "product:", "SCHEMA", "price", "NUMERIC");
  clients[0].ask("HSET", "product:1", "price", "5");
  let number = 0;
  const timer = setInterval(() => {
    for (const client of clients) {
      for (let at = 0; at < 40; at += 1) {
        number += 1;
        client.ask("GET", number % 3 ? "session:8f31c0" : NASTY);
        client.ask("SET", `page:${number % 5000}`, "x".repeat(200));
      }
    }
  }, 20);
  return () => {
    clearInterval(timer);
    clients.forEach((client) => client.end());
  };
}

async function firstGlance(browser, nodes) {
  const page = await open(browser, nodes.url(1));
  await until("all is well", async () => (await headline(page)) === "Healthy");
  await page.locator("#prefixes code", { hasText: "page:" }).waitFor();
  await page.locator("#biggest a").first().waitFor();
  await page.locator("#indexes tr", { hasText: /<i>products<\/i>HASH product:\*1\d.*100 %/ }).waitFor();
  await page.locator("#databases button", { hasText: "db 0" }).waitFor();
  assert.match(await page.locator(".figure").first().textContent(), /^Hit ratio0\.0 %.*50 %100 %.*\d\d:\d\d/);
  const shares = await page.locator("#busy-keys td.share").allTextContents();
  assert.ok(shares.reduce((all, share) => all + parseFloat(share), 0) <= 100.5, String(shares));
  await isAccessible(page, "the cache");
  await page.setViewportSize(NARROW);
  await isAccessible(page, "the cache, narrow");
  await page.setViewportSize(WIDE);
  await page.locator("#busy-keys code", { hasText: NASTY }).waitFor();
  await page.locator("#busy-keys code", { hasText: "session:8f31c0" }).waitFor();
  await page.locator("#slow-commands code", { hasText: `ECHO ${NASTY}` }).waitFor();
  await page.locator("#slow-commands .by", { hasText: "<b>shop</b>" }).first().waitFor();
  await page.getByRole("link", { name: "Cluster" }).click();
  assert.equal(await page.locator(".nodes tbody tr").count(), 3);
  await page.locator("#busy-shards tbody tr").first().waitFor();
  assert.equal(await page.locator("main img").count(), 0);
  await until("the title tells it too", async () => (await page.title()).startsWith("Healthy"));
  done("one glance tells that all is well; strangers' text stays text");
  await close(page);
}

async function browsesKeys(browser, nodes) {
  const run = async (...words) => {
    const request = { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(words) };
    return (await fetch(`${nodes.url(0)}v1/command?database=3`, request)).json();
  };
  // The command, the key as the page shows it, and a part of its view.
  const keys = [
    [["SET", REVERSING, NASTY, "EX", 9000], "evil\\u{202e}gnp.exe", NASTY],
    [["SET", { base64: "/2Jpbg==" }, { base64: "AP4=" }], "\\xffbin", "\\u{0}\\xfe"],
    [["HSET", "a hash", "field", "one"], "a hash", "fieldone"],
    [["RPUSH", "a list", "first"], "a list", "0first"],
    [["SADD", "a set", "member"], "a set", "Membermember"],
    [["ZADD", "a zset", 1.5, "member"], "a zset", "member1.5"],
    [["XADD", "a stream", "1-1", "field", "one"], "a stream", "1-1field: one"],
    [["VADD", "a vector set", "VALUES", 2, 1, 0, "point"], "a vector set", "Elementpoint"],
    [["BF.ADD", "a filter", "item"], "a filter", "Capacity100"],
    [["SET", "..", "dots"], "..", "dots"],
  ];
  for (const [command] of keys) assert.equal((await run(...command)).error, undefined);
  const page = await open(browser, `${nodes.url(2)}#keys`);
  await page.locator("#database").selectOption("3");
  for (const [, name, part] of keys) {
    await page.locator("#key-list").getByRole("link", { name, exact: true }).click();
    await page.locator("#key-view", { hasText: name }).filter({ hasText: part }).waitFor();
  }
  assert.ok(!(await page.locator("body").textContent()).includes("\u202e"));
  await isAccessible(page, "the key browser");
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await page.getByRole("button", { name: "Delete key" }).click();
  await page.locator("#key-view", { hasText: "The key was deleted." }).waitFor();
  assert.deepEqual([await run("EXISTS", ".."), await run("DBSIZE")], [{ result: 0 }, { result: keys.length - 1 }]);
  await page.getByRole("searchbox").fill("evil");
  await page.keyboard.press("Enter");
  await until("one key matches", async () => (await page.locator("#key-list tbody tr").count()) === 1);
  assert.match(await page.locator("#key-list tbody tr").textContent(), /string\d h/);
  done("keys of each type are found, shown and deleted, whatever their names");

  const pages = Array.from({ length: 2500 }, (_, number) => [`page:${number}`, "v"]);
  await run("MSET", ...pages.flat(), "page", "v");
  await page.getByRole("searchbox").fill("page");
  await page.keyboard.press("Enter");
  const first = page.locator("#key-list tbody tr a").first();
  await until("the exact match is first", async () => (await first.textContent()) === "page");
  await first.click();
  await page.getByLabel("TTL in seconds").fill("7200");
  await page.keyboard.press("Enter");
  await page.getByRole("button", { name: "Change TTL" }).click();
  await page.getByRole("button", { name: "Never expire" }).waitFor();
  assert.ok((await run("TTL", "page")).result > 7000);
  await page.getByRole("button", { name: "Never expire" }).click();
  await page.getByRole("button", { name: "Remove TTL" }).click();
  await until("the TTL is removed", async () => (await run("TTL", "page")).result === -1);
  done("an exact match is listed first, and its TTL is changed");

  await page.getByRole("searchbox").fill("page:*");
  await page.getByRole("button", { name: "Search" }).click();
  await page.getByRole("button", { name: "Delete matches" }).click();
  await page.locator("#dialog-text", { hasText: "2,500 keys" }).filter({ hasText: "will be deleted" }).waitFor();
  await run("SET", "page:new", "v");
  await page.getByRole("button", { name: "Delete keys" }).click();
  await page.locator("#notice", { hasText: "2,500 keys were deleted." }).waitFor();
  assert.deepEqual((await run("KEYS", "page*")).result.sort(), ["page", "page:new"]);
  done("the keys that the preview has found are deleted, and no others");
  await close(page);
}

/** Waits for what becomes of an order. */
async function isDone(page) {
  const notice = page.locator("#notice:is(.well, .bad)");
  await notice.waitFor();
  assert.match((await notice.getAttribute("class")) ?? "", /well/, (await notice.textContent()) ?? "");
}

/** Tabs until what is wanted has the focus. */
async function tabTo(page, selector) {
  for (let steps = 0; steps < 200; steps += 1) {
    if (await page.evaluate((selector) => document.activeElement?.matches(selector), selector)) return;
    await page.keyboard.press("Tab");
  }
  assert.fail(`the keyboard does not reach ${selector}`);
}

async function byKeyboard(browser, nodes) {
  const page = await open(browser, `${nodes.url(0)}#cluster`);
  await page.locator(".nodes tbody tr").first().waitFor();
  // With as many nodes as copies none can be emptied, and the dialog says so.
  await tabTo(page, "[data-act=drain]");
  await page.keyboard.press("Enter");
  await page.locator("#dialog-text", { hasText: "This action is not possible now" }).waitFor();
  assert.equal(await page.locator("#dialog-yes").isVisible(), false);
  await page.keyboard.press("Escape");
  await sleep(2_500);
  assert.ok(await page.evaluate(() => document.activeElement?.matches("[data-act=drain]")), "the focus is lost");

  await tabTo(page, "#shard-number");
  await page.keyboard.press("ArrowUp");
  await page.locator("#one-shard caption", { hasText: "Shard 1:" }).waitFor();
  await tabTo(page, "[data-act=transfer]");
  const wanted = await page.evaluate(() => document.activeElement?.getAttribute("data-node"));
  await page.keyboard.press("Enter");
  await page.locator("#dialog-text", { hasText: "Current leader:" }).waitFor();
  await tabTo(page, "#dialog-yes");
  await page.keyboard.press("Enter");
  await isDone(page);
  const shard = await (await fetch(`${nodes.url(0)}v1/shards/1`)).json();
  assert.equal(shard.leader, wanted);
  done("by keyboard alone a shard gets another leader");
  await close(page);
}

/** Where there are more nodes than copies. */
async function drainsANode(browser) {
  const nodes = await Nodes.start(2, ["--shards", "4", "--replicas", "1"]);
  try {
    await nodes.areWell();
    const page = await open(browser, `${nodes.url(0)}#cluster`);
    const row = page.locator(".nodes tbody tr", { hasText: nodes.address(1) });
    await row.getByRole("button", { name: "Drain" }).click();
    await page.locator("#dialog-text", { hasText: "Undrain cancels the drain at any time." }).waitFor();
    await page.getByRole("button", { name: "Drain node" }).click();
    await isDone(page);
    await row.locator(".state.drained").waitFor({ timeout: 60_000 });
    await row.getByRole("button", { name: "Undrain" }).click();
    await page.getByRole("button", { name: "Undrain node" }).click();
    await row.locator(".state.up").waitFor();
    done("a node is drained and taken back");
    await close(page);
  } finally {
    await nodes.stop();
  }
}

async function looksRight(browser, nodes) {
  for (const size of [WIDE, NARROW]) {
    for (const dark of [false, true]) {
      const what = `${size.width} pixels, ${dark ? "dark" : "light"}`;
      const page = await open(browser, `${nodes.url(0)}#cluster`, { size, dark });
      await page.locator(".nodes tbody tr").first().waitFor();
      await isAccessible(page, `3 nodes, ${what}`);
      await close(page);
      // axe takes its time with 50 nodes: the short test looks at two of the four.
      if (isShort && dark === (size === NARROW)) continue;
      let second = 0;
      const many = await open(browser, `${nodes.url(0)}#cluster`, { size, dark, answer: () => madeUp(50, 512, (second += 2)) });
      await until("50 nodes are shown", async () => (await many.locator(".nodes tbody tr").count()) === 50);
      assert.equal(await headline(many), "2 problems");
      await isAccessible(many, `50 nodes, ${what}`);
      await close(many);
    }
  }
  done("axe finds no fault with 3 nodes and with 50, wide and narrow, light and dark");
}

async function asksSeldomWhileHidden(browser, nodes) {
  const page = await open(browser, `${nodes.url(0)}#cluster`, { hidden: true });
  let asked = 0;
  page.on("request", (request) => (asked += Number(request.url().endsWith("/v1/dashboard"))));
  await sleep(5_000);
  assert.ok(asked <= 1, `a hidden page asked ${asked} times`);
  done("a hidden page asks seldom");
  await close(page);
}

async function tellsWhatIsWrong(browser, nodes) {
  const page = await open(browser, `${nodes.url(0)}#cluster`);
  await page.locator(".nodes tbody tr").first().waitFor();
  nodes.kill(2);
  const problem = page.locator(".problems li", { hasText: `${nodes.address(2)}) is down` });
  await problem.waitFor({ timeout: 30_000 });
  await problem.getByText("Restart it with the same --dir.").waitFor();
  await page.locator("tr.down", { hasText: nodes.address(2) }).waitFor();
  assert.match(await headline(page), /^\d+ problems?$/);
  await isAccessible(page, "a node that is down");
  nodes.startOne(2);
  await until("all is well again", async () => (await headline(page)) === "Healthy");
  done("a node that is down is named, with what to do");
  await close(page);
}

async function guardsWhoDoesWhat(browser) {
  const nodes = await Nodes.start(1, ["--requirepass", "p:ß", "--user", "monitoring on >look -@all +@status"]);
  try {
    await until("the node serves", async () => (await fetch(`${nodes.url(0)}readyz`).catch(() => null))?.ok);
    const page = await open(browser, `${nodes.url(0)}#cluster`);
    const logIn = async (user, password) => {
      await page.getByLabel("User").fill(user);
      await page.getByLabel("Password").fill(password);
      await page.keyboard.press("Enter");
    };
    await page.getByLabel("User").waitFor();
    await isAccessible(page, "the login");
    await logIn("default", "wrong");
    await page.locator("#login-reason", { hasText: "Invalid user name or password" }).waitFor();
    await logIn("monitoring", "look");
    await page.locator("#only-looks", { hasText: "user 'monitoring' has no permission to operate the cluster" }).waitFor();
    await page.getByRole("link", { name: "Cache" }).click();
    await page.locator("#slow-commands", { hasText: "has no permission to see slow commands" }).waitFor();
    await page.locator("#prefixes", { hasText: "has no permission to read keys" }).waitFor();
    await page.getByRole("link", { name: "Cluster" }).click();
    await isAccessible(page, "for who may only look");
    await page.getByRole("button", { name: "Rebalance" }).click({ force: true });
    await page.locator("#notice.bad", { hasText: "Not allowed" }).waitFor();
    await page.reload();
    await page.locator("#who", { hasText: "as monitoring" }).waitFor();
    await page.getByRole("button", { name: "Log out" }).click();
    await page.getByLabel("User").waitFor();
    await logIn("default", "p:ß");
    await page.locator("#who", { hasText: "as default" }).waitFor();
    await page.getByRole("button", { name: "Rebalance" }).click();
    await page.getByRole("button", { name: "Rebalance", exact: true }).last().click();
    await isDone(page);
    done("users log in, see what they may, and are told why not more");
    await close(page);
  } finally {
    await nodes.stop();
  }
}

const browser = await startBrowser();
const nodes = await Nodes.start(3, ["--shards", "16"]);
let stopLoad = () => {};
try {
  await nodes.areWell();
  stopLoad = await busy(nodes);
  done("three nodes serve clients");
  await firstGlance(browser, nodes);
  stopLoad();
  await nodes.areWell();
  await browsesKeys(browser, nodes);
  await byKeyboard(browser, nodes);
  await drainsANode(browser);
  await looksRight(browser, nodes);
  await asksSeldomWhileHidden(browser, nodes);
  await guardsWhoDoesWhat(browser);
  await tellsWhatIsWrong(browser, nodes);
} finally {
  stopLoad();
  await nodes.stop();
  await browser.close();
}
console.log("all is well");
