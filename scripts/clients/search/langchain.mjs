// The vector store of LangChain.js, against the port in the first argument.
import { deepStrictEqual as same } from "node:assert";
import process from "node:process";
import { RedisVectorStore } from "@langchain/redis";
import { createClient } from "redis";

const WORDS = ["milk", "bread", "tax", "whale"];
const embed = (text) => WORDS.map((word) => (text.includes(word) ? 1 : 0.01));
const embeddings = { embedQuery: async (text) => embed(text), embedDocuments: async (texts) => texts.map(embed) };

const redisClient = await createClient({ socket: { host: "127.0.0.1", port: Number(process.argv[2]) } }).connect();
await redisClient.flushAll();
const store = new RedisVectorStore(embeddings, { redisClient, indexName: "notes" });
const note = (pageContent, topic) => ({ pageContent, metadata: { topic } });
// It reads FT.INFO before each write.
await store.addDocuments([note("buy milk", "shopping"), note("milk and bread", "shopping")]);
// It escapes the quotes in the metadata, so only a word between blanks is a term.
await store.addDocuments([note("pay the tax", "my office work")]);
const texts = async (...query) => (await store.similaritySearch(...query)).map((it) => it.pageContent);
same(await texts("milk", 3), ["buy milk", "milk and bread", "pay the tax"]);
same(await texts("milk", 3, ["office"]), ["pay the tax"]);
await store.delete({ deleteAll: true });
same([await store.checkIndexExists(), await redisClient.dbSize()], [false, 0]);
await redisClient.quit();
