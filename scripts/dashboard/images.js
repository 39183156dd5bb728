// Makes the images of docs/dashboard.md: three nodes with full memory, while a trace is replayed.

import { fromSources, startBrowser } from "./browser.js";
import { Client, Nodes, sleep } from "./nodes.js";
import { replay } from "./replay.js";

const directory = process.env.DASHBOARD_IMAGES;
const SECONDS = Number(process.env.DASHBOARD_SECONDS ?? 300);

const browser = await startBrowser();
const nodes = await Nodes.start(3, ["--shards", "16", "--profile", "cache", "--maxmemory", "32mb", "--database-maxmemory-policy", "1=noeviction"]);
let stop = async () => {};
let jobs;
try {
  await nodes.areWell();
  const client = new Client(nodes.members[0].port);
  client.ask("SELECT", "1");
  client.ask("ZADD", "ranking:week", ...Array.from({ length: 2000 }, (_, at) => [String(at), `product:${at}`]).flat());
  for (let at = 1; at <= 14; at += 1) client.ask("HSET", `cart:${at}`, "customer", String(4700 + at), "currency", "EUR", "items", '[{"product":17,"count":2}]');
  client.ask("EXPIRE", "cart:7", "86400");
  jobs = setInterval(() => client.ask("RPUSH", "queue:mail", `{"order":${Date.now() % 100_000}}`), 200);
  stop = replay(nodes, 60);
  const wide = await browser.newPage({ viewport: { width: 1280, height: 800 } });
  const narrow = await browser.newPage({ viewport: { width: 390, height: 844 }, colorScheme: "dark" });
  await Promise.all([wide, narrow].map(fromSources));
  await sleep(Math.max(0, SECONDS - 25) * 1000);
  await Promise.all([wide, narrow].map((page) => page.goto(nodes.url(0))));
  await sleep(25_000);
  await wide.screenshot({ path: `${directory}/dashboard.png`, fullPage: true });
  await narrow.screenshot({ path: `${directory}/dashboard-narrow.png` });
  await wide.getByRole("button", { name: "db 1" }).click();
  await wide.getByRole("link", { name: "Keys", exact: true }).click();
  await wide.locator("#key-list a", { hasText: "cart:7" }).click();
  await wide.locator("#key-view dl").waitFor();
  await wide.screenshot({ path: `${directory}/dashboard-keys.png` });
  client.end();
  console.log(`made the images in ${directory}`);
} finally {
  clearInterval(jobs);
  await stop();
  await nodes.stop();
  await browser.close();
}
