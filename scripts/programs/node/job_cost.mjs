// Runs jobs of bee-queue or groupmq for RUN_SECONDS, and prints their number; see scripts/harness/benchmarks/job_cost.py.
// A job does nothing but enqueue its successor. With TAGGED=1, the keys have a hash tag.

import { setTimeout as sleep } from "node:timers/promises";
import BeeQueue from "bee-queue";
import { Queue, Worker } from "groupmq";
import Redis from "ioredis";
import { server } from "./common.mjs";

const CONCURRENCY = 50;
const tagged = (name) => (process.env.TAGGED === "1" ? `{${name}}` : name);
// An earlier run has left its last jobs behind.
const name = tagged(`jobs-${process.pid}`);
let finished = 0;

function fail(error) {
  console.error(error);
  process.exit(1);
}

// Each starts a worker, and returns the function that adds a job.
const LIBRARIES = {
  "bee-queue"() {
    const queue = new BeeQueue(name, { redis: server, removeOnSuccess: true }).on("error", fail);
    const add = (number) => queue.createJob({ number }).save();
    queue.on("succeeded", () => finished++).on("failed", (_, error) => fail(error));
    queue.process(CONCURRENCY, async (job) => void (await add(job.data.number)));
    return add;
  },
  groupmq() {
    const queue = new Queue({ redis: new Redis(server), namespace: name });
    const add = (number) => queue.add({ groupId: `group-${number}`, data: { number } });
    const worker = new Worker({ queue, concurrency: CONCURRENCY, handler: async (job) => void (await add(job.data.number)) });
    worker.on("completed", () => finished++).on("failed", fail).on("error", fail);
    worker.run().catch(fail);
    return add;
  },
};

const add = LIBRARIES[process.argv[2]]();
await Promise.all(Array.from({ length: CONCURRENCY }, (_, number) => add(number)));
await sleep(1000 * Number(process.env.RUN_SECONDS));
console.log(finished);
process.exit(0);
