// ioredis through Sentinel, with one retry unless DEFAULT_OPTIONS is set: writes to the master, or reads from a replica.
import { setTimeout as sleep } from "node:timers/promises";
import Redis from "ioredis";

const role = process.argv[2];
const timeout = Number(process.env.TIMEOUT_SECONDS) * 1000;
const client = new Redis({
  name: "mymaster",
  role,
  sentinels: process.env.SENTINELS.split(",").map((address) => ({ host: address.split(":")[0], port: Number(address.split(":")[1]) })),
  password: process.env.PASSWORD,
  sentinelPassword: process.env.PASSWORD,
  sentinelCommandTimeout: timeout,
  socketTimeout: timeout,
  // With the detector, ioredis closes for good if the event arrives while it reconnects, which load makes likely. The short run is for loaded machines.
  ...(process.env.DEFAULT_OPTIONS ? {} : { maxRetriesPerRequest: 1, failoverDetector: timeout < 1000 }),
});
client.on("error", (error) => console.error(error.message));
for (;;) {
  const command = role === "master" ? client.incr("ioredis") : client.get("ioredis");
  const outcome = await command.then(() => "ok", String);
  console.log(`${Date.now() / 1000} ${outcome}`);
  await sleep(20);
}
