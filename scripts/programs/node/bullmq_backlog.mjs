// BullMQ's jobs per second with a queue of constant length; see scripts/harness/benchmarks/queues.py. The keys have no hash tag.

import { setTimeout as sleep } from "node:timers/promises";
import { Queue, Worker } from "bullmq";
import { server } from "./common.mjs";

const BACKLOG = Number(process.env.BACKLOG);
const RUN_MS = 1000 * Number(process.env.RUN_SECONDS);
const WARM_UP_MS = 700;
const CONCURRENCY = 50;
const JOBS_PER_BULK = 1000;
const JOB = { name: "successor", data: {}, opts: { removeOnComplete: true } };

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function measure() {
  let finished = 0;
  const successor = async () => void (await queue.add(JOB.name, JOB.data, JOB.opts));
  const worker = new Worker(queue.name, successor, { connection: server, concurrency: CONCURRENCY })
    .on("completed", () => finished++)
    .on("failed", (_, error) => fail(error))
    .on("error", fail);
  await worker.waitUntilReady();
  await sleep(WARM_UP_MS);
  const [started, before] = [performance.now(), finished];
  await sleep(RUN_MS);
  const rate = (1000 * (finished - before)) / (performance.now() - started);
  // Jobs left active would return to the queue during a later run.
  await worker.close();
  return rate;
}

const queue = new Queue("jobs", { connection: server }).on("error", fail);
for (let missing = BACKLOG + CONCURRENCY - (await queue.getWaitingCount()); missing > 0; missing -= JOBS_PER_BULK) {
  await queue.addBulk(Array(Math.min(missing, JOBS_PER_BULK)).fill(JOB));
}
const rate = RUN_MS ? await measure() : 0;
console.log(`${rate} ${await queue.getWaitingCount()}`);
process.exit(0);
