// The key browser's changes to data. They are ordinary commands, so the user's ACL rules apply.

import { ask, Refused } from "./api.js";
import { base64Of, bytes, count, counted, nameOf, seconds } from "./format.js";

/** @typedef {import("./types.js").Order} Order */

/** Keys per request. */
const BATCH_KEYS = 1000;
/** The page holds the names of the keys that it is going to delete. */
const MATCHES_MAX = 500_000;
const EXAMPLES = 5;

/** @param {string} name */
export function quoted(name) {
  return `\u201c${name.length > 200 ? `${name.slice(0, 200)}...` : name}\u201d`;
}

/**
 * @param {string} base64 the key's name
 * @param {number} database
 * @param {number | null} ttl in seconds; null removes it
 * @returns {Order}
 */
export function changeTtl(base64, database, ttl) {
  return {
    title: `${ttl === null ? "Remove" : "Change"} the TTL of ${quoted(nameOf({ base64 }))}?`,
    tell: () => [ttl === null ? "The key will not expire. It may still be evicted." : `The key will expire in ${seconds(ttl)}.`],
    yes: ttl === null ? "Remove TTL" : "Change TTL",
    async run() {
      const command = ttl === null ? ["PERSIST", { base64 }] : ["EXPIRE", { base64 }, ttl];
      const [reply] = await ask(`/v1/pipeline?database=${database}`, [command]);
      if (reply.error) throw new Refused(400, reply.error);
      if (reply.result === 0) throw new Refused(404, ttl === null ? "The key has no TTL, or no longer exists." : "The key no longer exists.");
      return "Done.";
    },
  };
}

/**
 * Deletes the keys that the preview has found, and none that were created since.
 * @param {Record<string, string>} query of a search with details
 * @returns {Order}
 */
export function deleteMatches(query) {
  /** @type {Set<string>} */
  const keys = new Set();
  return {
    title: `Delete the ${query.type ? `${query.type} ` : ""}keys that match ${quoted(query.pattern)}?`,
    async tell(progress) {
      let [cursor, memory] = ["0", 0];
      while (cursor !== null && keys.size < MATCHES_MAX) {
        const page = await ask(`/v1/keys?${new URLSearchParams({ ...query, cursor, count: String(BATCH_KEYS) })}`);
        for (const [at, key] of page.keys.entries()) {
          if (!page.details[at] || keys.has(base64Of(key))) continue;
          keys.add(base64Of(key));
          memory += page.details[at].memory_bytes;
        }
        cursor = page.cursor;
        progress(`Searching: ${counted(keys.size, "key", "keys")} so far ...`);
      }
      if (keys.size === 0) throw new Refused(404, "No key that you may read matches.");
      const examples = [...keys].slice(0, EXAMPLES).map((base64) => quoted(nameOf({ base64 })));
      return [
        `${counted(keys.size, "key", "keys")} (${bytes(memory)}) will be deleted from database ${query.database}. This cannot be undone.`,
        `${keys.size > EXAMPLES ? "For example: " : ""}${examples.join(", ")}`,
        ...(cursor === null ? [] : ["More keys may match. Repeat the deletion to find them."]),
      ];
    },
    yes: "Delete keys",
    run: () => deleteKeys([...keys], query.database),
  };
}

/**
 * @param {string[]} keys in base64
 * @param {string} database
 */
async function deleteKeys(keys, database) {
  let [deleted, refused, reason] = [0, 0, ""];
  const outcome = () => `${counted(deleted, "key was", "keys were")} deleted.`;
  for (let at = 0; at < keys.length; at += BATCH_KEYS) {
    // One command per key, so that a forbidden key does not protect the others.
    const commands = keys.slice(at, at + BATCH_KEYS).map((base64) => ["DEL", { base64 }]);
    const replies = await ask(`/v1/pipeline?database=${database}`, commands).catch((/** @type {Refused} */ error) => {
      throw new Refused(error.status, `The deletion has stopped. At least ${outcome()} ${error.message}`);
    });
    for (const reply of replies) {
      if (reply.error) [refused, reason] = [refused + 1, reply.error];
      else deleted += reply.result;
    }
  }
  if (refused > 0) throw new Refused(400, `${outcome()} ${count(refused)} failed: ${reason}`);
  return outcome();
}
