// ioredis through Sentinel, with one retry: writes to the master, or reads from a replica.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

const role = process.argv[2];
const timeout = Number(process.env.TIMEOUT_SECONDS) * 1000;
const client = new Redis({
  name: "mymaster",
  role,
  sentinels: process.env.SENTINEL_PORTS.split(",").map((port) => ({ host: "127.0.0.1", port: Number(port) })),
  password: process.env.PASSWORD,
  sentinelPassword: process.env.PASSWORD,
  sentinelCommandTimeout: timeout,
  socketTimeout: timeout,
  maxRetriesPerRequest: 1,
  // With the detector, ioredis closes for good if the event arrives while it reconnects, which load makes likely. The short run is for loaded machines.
  failoverDetector: timeout < 1000,
});
client.on("error", (error) => console.error(error.message));
for (;;) {
  const command = role === "master" ? client.incr("ioredis") : client.get("ioredis");
  const outcome = await command.then(() => "ok", String);
  console.log(`${Date.now() / 1000} ${outcome}`);
  await sleep(20);
}
