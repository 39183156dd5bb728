// The key browser: search, the view of one key, and the buttons that change keys.

import { confirm } from "./actions.js";
import { keyLink } from "./activity.js";
import { ask, Refused } from "./api.js";
import { byId, el, nothing, show, table } from "./dom.js";
import { base64Of, bytes, bytesOf, count, counted, nameOf, seconds } from "./format.js";
import { changeTtl, deleteMatches, quoted } from "./key_actions.js";
import { valueOf } from "./value.js";

const PAGE_KEYS = 50;
/** A search for a rare name pauses after this many requests. */
const REQUESTS_MAX = 10;
const TTL_SECONDS_MAX = 1e10;

/** @type {{ query: Record<string, string>, cursor: string | null, keys: Map<string, import("./types.js").KeySummary> } | null} */
let search = null;
/** Numbers the requests for single keys, so that stale responses are ignored. */
let opened = 0;

/** @param {number | null} ms */
function ttl(ms) {
  return ms === null ? "none" : seconds(Math.ceil(ms / 1000));
}

/** @param {unknown} error */
function refusal(error) {
  if (!(error instanceof Refused)) throw error;
  return nothing(error.message);
}

/** Forgets everything that was shown, for another user or database. */
export function resetBrowser() {
  search = null;
  opened += 1;
  byId("more-keys").hidden = byId("delete-matches").hidden = true;
  show(byId("key-list"));
  show(byId("key-view"), nothing("Select a key."));
}

/**
 * Searches for what the form says. Text without wildcards may occur anywhere in a name, and the key of that name is listed first.
 * @param {number} database
 * @param {boolean} isNew whether to replace an earlier search
 */
export async function searchKeys(database, isNew) {
  if (search && !isNew) return;
  const given = new FormData(/** @type {HTMLFormElement} */ (byId("search")));
  const [text, type] = [String(given.get("pattern")), String(given.get("type"))];
  const isPattern = /[*?[]/.test(text);
  const pattern = isPattern ? text : `*${text.replaceAll("\\", "\\\\")}*`;
  const mine = (search = { query: { database: String(database), details: "true", pattern, ...(type && { type }) }, cursor: "0", keys: new Map() });
  byId("more-keys").hidden = byId("delete-matches").hidden = true;
  // A scan may not reach it for a long time.
  const exact = text && !isPattern ? await ask(pathOf(base64Of(text), database)).catch(() => null) : null;
  if (mine !== search) return;
  if (exact && (!type || exact.kind === type)) mine.keys.set(base64Of(text), exact);
  await findMore();
}

/**
 * In hexadecimal, any name is safe in a path, even "..".
 * @param {string} base64 the key's name
 * @param {number} database
 */
function pathOf(base64, database) {
  const digits = Array.from(bytesOf({ base64 }), (byte) => byte.toString(16).padStart(2, "0")).join("");
  return `/v1/keys/0x${digits}?encoding=hex&database=${database}`;
}

async function findMore() {
  const mine = search;
  if (!mine) return;
  const wanted = mine.keys.size + PAGE_KEYS;
  let step = PAGE_KEYS;
  byId("more-keys").hidden = true;
  try {
    for (let requests = 0; requests < REQUESTS_MAX && mine.cursor !== null && mine.keys.size < wanted; requests += 1) {
      const page = await ask(`/v1/keys?${new URLSearchParams({ ...mine.query, cursor: mine.cursor, count: String(step) })}`);
      if (mine !== search) return;
      for (const [at, key] of page.keys.entries()) if (page.details[at]) mine.keys.set(base64Of(key), page.details[at]);
      mine.cursor = page.cursor;
      if (page.keys.length < PAGE_KEYS / 5) step = Math.min(1000, step * 4);
    }
    showList();
  } catch (error) {
    if (mine === search) show(byId("key-list"), refusal(error));
  }
}

function showList() {
  if (!search) return;
  const { keys, cursor, query } = search;
  const rows = [...keys].map(([base64, it]) => [keyLink({ key: nameOf({ base64 }), base64, database: Number(query.database) }, false), it.kind, ttl(it.ttl_ms), bytes(it.memory_bytes)]);
  const none = cursor === null ? "No key that you may read matches." : "No match so far.";
  show(byId("key-list"), table([["Key", "long"], ["Type", "number"], ["TTL", "number"], ["Memory", "number extra"]], rows, none));
  byId("more-keys").hidden = cursor === null;
  byId("delete-matches").hidden = keys.size === 0;
}

/**
 * @param {string} base64 the key's name
 * @param {number} database
 */
export async function openKey(base64, database) {
  const mine = (opened += 1);
  const target = byId("key-view");
  const path = pathOf(base64, database);
  const name = nameOf({ base64 }) || '""';
  const title = el("h3", { tabindex: -1 }, el("code", {}, name));
  let parts;
  try {
    /** @type {import("./types.js").KeyView} */
    const key = await ask(path);
    const isText = key.kind === "string" || key.kind === "ReJSON-RL";
    const length = key.length === null ? "unknown" : isText ? counted(key.length, "byte", "bytes") : count(key.length);
    const facts = [["Type", key.kind], ["Encoding", key.encoding], ["TTL", ttl(key.ttl_ms)], ["Memory", bytes(key.memory_bytes)], [isText ? "Length" : "Elements", length]];
    const remove = el("button", { type: "button", class: "end danger" }, "Delete");
    remove.onclick = () => {
      const tell = () => [`The key is deleted from database ${database}. This cannot be undone.`];
      const run = async () => (await ask(path, undefined, "DELETE")).message;
      void confirm({ title: `Delete ${quoted(name)}?`, tell, yes: "Delete key", run }, (isDone) => {
        if (!isDone) return;
        search?.keys.delete(base64);
        showList();
        show(target, nothing("The key was deleted."));
      });
    };
    parts = [el("div", { class: "title" }, title, remove), el("dl", {}, ...facts.map(([what, value]) => el("div", {}, el("dt", {}, what), el("dd", {}, value)))), ttlForm(base64, database, key), ...valueOf(key)];
    if (search?.keys.has(base64) && search.query.database === String(database)) {
      search.keys.set(base64, { kind: key.kind, ttl_ms: key.ttl_ms, memory_bytes: key.memory_bytes });
      showList();
    }
  } catch (error) {
    parts = [el("div", { class: "title" }, title), refusal(error)];
  }
  if (mine !== opened) return;
  // Updating in place would keep the previous key's Delete button.
  target.replaceChildren(...parts.filter((part) => part !== false));
  title.focus();
}

/**
 * @param {string} base64 the key's name
 * @param {number} database
 * @param {import("./types.js").KeySummary} key
 */
function ttlForm(base64, database, key) {
  const change = (/** @type {number | null} */ ttl) => void confirm(changeTtl(base64, database, ttl), () => void openKey(base64, database));
  const input = /** @type {HTMLInputElement} */ (el("input", { type: "number", min: 1, max: TTL_SECONDS_MAX, required: true }));
  const persist = el("button", { type: "button" }, "Never expire");
  persist.onclick = () => change(null);
  const form = el("form", { class: "search" }, el("label", {}, "TTL in seconds ", input), el("button", { type: "submit" }, "Set"), key.ttl_ms !== null && persist);
  form.onsubmit = (event) => {
    event.preventDefault();
    change(input.valueAsNumber);
  };
  return form;
}

byId("more-keys").addEventListener("click", () => void findMore());
byId("delete-matches").addEventListener("click", () => {
  const mine = search;
  if (!mine) return;
  void confirm(deleteMatches(mine.query), () => {
    if (mine !== search) return;
    resetBrowser();
    search = { query: mine.query, cursor: "0", keys: new Map() };
    void findMore();
  });
});
