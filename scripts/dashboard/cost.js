// What the dashboard costs the nodes: the share of their CPU time that sampling takes under load, and the CPU time that
// ten browsers add to an idle cluster. Each browser asks another node for what the page asks for.

import { Nodes, sleep } from "./nodes.js";
import { replay } from "./replay.js";

const BROWSERS = 10;
const EVERY_MS = 2_000;
const MEASURED_S = Number(process.env.DASHBOARD_SECONDS ?? 20);

const count = Number(process.env.DASHBOARD_NODES ?? 3);
const nodes = await Nodes.start(count, ["--profile", "cache", "--maxmemory", "64mb"]);

const sum = (values) => values.reduce((all, value) => all + value, 0);

/** CPU time and sampling time of all nodes so far, in seconds. */
async function times() {
  const pages = await Promise.all(nodes.members.map(async (_, at) => (await fetch(`${nodes.url(at)}metrics`)).text()));
  return [sum(nodes.cpu()), sum(pages.map((page) => Number(/^ringfort_sampling_seconds_total (\S+)/m.exec(page)[1])))];
}

async function measure(what, browsers) {
  const requests = [];
  const timers = Array.from({ length: browsers }, (_, at) => {
    const paths = () => ["dashboard", `cache?since=${Math.floor(Date.now() / 10_000) * 10 - 20}`, "cache/keys"];
    const ask = async (path) => (await fetch(`${nodes.url(at % count)}v1/${path}`)).arrayBuffer();
    return setInterval(() => requests.push(...paths().map(ask)), EVERY_MS);
  });
  await sleep(EVERY_MS + 500);
  const before = await times();
  await sleep(MEASURED_S * 1000);
  const [cpu, sampling] = (await times()).map((time, at) => time - before[at]);
  timers.forEach(clearInterval);
  await Promise.all(requests);
  const ofCore = (time) => `${((100 * time) / count / MEASURED_S).toFixed(2)} %`;
  console.log(`${what}, ${browsers} browsers: a node uses ${ofCore(cpu)} of a core; sampling takes ${ofCore(sampling)} of a core, ${((100 * sampling) / cpu).toFixed(2)} % of the CPU time`);
}

try {
  await nodes.areWell();
  // Sampling of keys goes on for two minutes after the last browser has left, so the runs without one come first.
  await measure("idle", 0);
  const stop = replay(nodes, 0);
  await measure("under load", 0);
  await measure("under load", BROWSERS);
  await stop();
  await measure("idle", BROWSERS);
} finally {
  await nodes.stop();
}
