// node-redis' JSON and Bloom filter calls, against the port in the first argument.
import { deepStrictEqual as same } from "node:assert";
import process from "node:process";
import { createClient } from "redis";

for (const RESP of [2, 3]) {
  const client = await createClient({ RESP, socket: { host: "127.0.0.1", port: Number(process.argv[2]) } }).connect();
  const { json, bf } = client;
  await client.flushAll();
  same(await json.set("a", "$", { n: 1, s: "é", list: [1, 2], on: true }), "OK");
  same(await json.set("a", "$.n", 2, { condition: "NX" }), null);
  same(await json.mSet([{ key: "a", path: "$.n", value: 2 }, { key: "b", path: "$", value: { n: 3 } }]), "OK");
  same(await json.mGet(["a", "b", "none"], "$.n"), [[2], [3], null]);
  same(await json.numIncrBy("a", "$.n", 2), [4]);
  same(await json.strAppend("a", "x", { path: "$.s" }), [3]);
  same(await json.arrAppend("a", "$.list", 3, 4), [4]);
  same(await json.arrInsert("a", "$.list", 0, 0), [5]);
  same(await json.arrIndex("a", "$.list", 3), [3]);
  same(await json.arrPop("a", { path: "$.list" }), [4]);
  same(await json.arrTrim("a", "$.list", 1, 2), [2]);
  same(await json.toggle("a", "$.on"), [0]);
  same(await json.type("a", { path: "$.list" }), ["array"]);
  same(await json.merge("a", "$", { on: null }), "OK");
  same(await json.objKeys("a"), ["n", "s", "list"]);
  same(await json.del("a", { path: "$.s" }), 1);
  same(await client.multi().json.clear("b").json.get("a").exec(), [1, { n: 4, list: [1, 2] }]);
  same(await bf.reserve("seen", 0.001, 100), "OK");
  same(await bf.add("seen", "x"), true);
  same(await bf.mExists("seen", ["x", "y"]), [true, false]);
  same((await bf.info("seen")).Capacity, 100);
  await client.close();
}
