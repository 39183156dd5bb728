// node-redis as a cluster client, for three_nodes.py, which explains the output: `follow.mjs cluster PREFIX`, with CLUSTER_PORT and PASSWORD.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { createCluster } from "redis";

const KEYS = 200;
const RETRY_MS = 20;
const COMMAND_MS = 3000;

const prefix = process.argv[3];
const client = createCluster({
  rootNodes: [{ url: `redis://127.0.0.1:${process.env.CLUSTER_PORT}` }],
  defaults: { password: process.env.PASSWORD },
  commandOptions: { timeout: COMMAND_MS },
});
// The calls that fail report these too.
client.on("error", () => {});
await client.connect();

/**
 * Repeats a call until it succeeds.
 * @template T
 * @param {() => Promise<T>} call
 * @returns {Promise<T>}
 */
async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      console.log(`error ${error}`.replaceAll("\n", " ").slice(0, 200));
      await sleep(RETRY_MS);
    }
  }
}

const names = Array.from({ length: KEYS }, (_, number) => `${prefix}:${number}`);
await Promise.all(names.map((name) => client.set(name, name)));
assert.deepEqual(await Promise.all(names.map((name) => client.get(name))), names);
const listed = await Promise.all(client.masters.map(async (master) => (await client.nodeClient(master)).keys(`${prefix}:*`)));
assert.deepEqual(listed.flat().sort(), names.sort());

console.log(`following ${prefix}`);
let count = 0;
for (process.stdin.resume(); !process.stdin.readableEnded; count++) {
  await retry(() => client.set(`${prefix}:follow:${count}`, count));
  assert.equal(await retry(() => client.get(`${prefix}:follow:${count}`)), String(count));
  console.log(`ok ${count}`);
}
for (let number = 0; number < count; number++) assert.equal(await retry(() => client.get(`${prefix}:follow:${number}`)), String(number));
console.log(`right ${count}`);
client.destroy();
