// Replays a cache trace: each key is read, and written if it is missing.

import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

import { Client, sleep } from "./nodes.js";

/** A trace has only numbers, so each number is given a kind of key: prefix, bytes and TTL in seconds. */
const KINDS = [
  ["shop:product:", 6000, 0],
  ["shop:product:", 12_000, 0],
  ["shop:page:", 80_000, 0],
  ["shop:price:", 60, 10],
  ["session:", 400, 1800],
];
const BATCH = 16;
/** Values are cut from random text, so that compression does not keep the memory from filling. */
const TEXT = randomBytes(60_000).toString("base64");

/** The file DASHBOARD_TRACE, with one number per line, or else a skewed random trace. */
function trace() {
  const file = process.env.DASHBOARD_TRACE;
  if (file) return readFileSync(file, "utf8").trim().split("\n").map(Number);
  return Array.from({ length: 500_000 }, () => Math.floor(Math.random() ** 4 * 50_000));
}

/**
 * Starts one client per node. Returns a function that stops them.
 * @param {import("./nodes.js").Nodes} nodes
 * @param {number} pauseMs between two batches of a client
 */
export function replay(nodes, pauseMs) {
  const numbers = trace();
  let [next, isStopped] = [0, false];
  const run = async (client) => {
    const lines = createInterface({ input: client.socket })[Symbol.asyncIterator]();
    const line = async () => (await lines.next()).value;
    while (!isStopped) {
      const batch = Array.from({ length: BATCH }, () => numbers[next++ % numbers.length]);
      const keys = batch.map((number) => [KINDS[number % KINDS.length][0] + number, ...KINDS[number % KINDS.length].slice(1)]);
      client.together(keys.map(([key]) => ["GET", key]));
      const writes = [];
      for (const [key, bytes, ttl] of keys) {
        const reply = await line();
        if (reply === "$-1") writes.push(["SET", key, TEXT.slice(0, bytes), ...(ttl ? ["EX", String(ttl)] : [])]);
        else if (reply?.startsWith("$")) await line();
      }
      client.together(writes);
      for (let left = writes.length; left > 0; left -= 1) await line();
      if (pauseMs) await sleep(pauseMs);
    }
    client.end();
  };
  const running = nodes.members.map((member) => run(new Client(member.port)));
  return async () => {
    isStopped = true;
    await Promise.all(running);
  };
}
