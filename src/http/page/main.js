// Polls the cluster state and passes it to each section of the page.

import { confirm, note, orderOf } from "./actions.js";
import { showKeys, showSlow } from "./activity.js";
import { ask, isLoggedIn, logIn, logOut, Refused } from "./api.js";
import { openKey, resetBrowser, searchKeys } from "./browser.js";
import { showContents, showIndexes } from "./contents.js";
import { byId, el, show } from "./dom.js";
import { loadFigures, showFigures } from "./figures.js";
import { short } from "./format.js";
import { bandOrder, hover, showNodes, sortBy } from "./nodes.js";
import { showShards } from "./shards.js";
import { showHeadline, showVerdict } from "./verdict.js";

/** @typedef {import("./types.js").Dashboard} Dashboard */

const EVERY_MS = 2_000;
/** The poll interval while the page is hidden. */
const HIDDEN_EVERY_MS = 30_000;

/** @type {Dashboard | null} */
let view = null;
let seenAt = 0;
/** The shard shown in detail. It is marked in the bands once the user selects it. */
let chosen = 0;
let isMarked = false;
/**
 * The database that is shown; null for all of them.
 * @type {number | null}
 */
let database = null;
let timer = 0;
/** Numbers the requests, so that stale responses are ignored. */
let question = 0;

const TABS = ["cache", "keys", "cluster"];

function tab() {
  return TABS.find((name) => location.hash === `#${name}`) ?? TABS[0];
}

async function refresh() {
  clearTimeout(timer);
  const mine = (question += 1);
  try {
    const [answer, cache] = await Promise.all([ask("/v1/dashboard"), tab() === "cluster" ? null : loadFigures(database)]);
    if (mine !== question) return;
    view = answer;
    seenAt = Date.now();
    if (cache) showChoices(cache.databases.map((it) => it.database));
    draw();
    // The nodes sample their keys only while a page asks for them.
    if (tab() === "cache" && !document.hidden) for (const part of [showContents, showIndexes]) void part(database, () => mine === question);
    if (tab() === "keys") void searchKeys(database ?? 0, false);
    setFreshness("");
  } catch (error) {
    if (mine !== question) return;
    if (error instanceof Refused && error.status === 401) return askForLogin(error.message);
    if (!(error instanceof Refused)) throw error;
    tellSilence(error.message);
  }
  timer = setTimeout(refresh, document.hidden ? HIDDEN_EVERY_MS : EVERY_MS);
}

function draw() {
  if (!view) return;
  byId("login").hidden = true;
  byId("all").hidden = false;
  byId("log-out").hidden = !isLoggedIn();
  show(byId("who"), `as ${view.user.name}`);
  show(byId("cluster-name"), `cluster ${short(view.cluster.id)}`);
  const only = byId("only-looks");
  only.hidden = view.user.why_not_operate === null;
  show(only, `Read-only access: ${view.user.why_not_operate}.`);
  setDisabled(document.querySelector("[data-act=rebalance]"), !only.hidden);
  showVerdict(view.cluster);
  for (const name of TABS) {
    byId(`${name}-tab`).hidden = name !== tab();
    document.querySelector(`nav [href="#${name}"]`)?.setAttribute("aria-current", String(name === tab()));
  }
  byId("database-choice").hidden = tab() === "cluster";
  byId("span-choice").hidden = tab() !== "cache";
  if (tab() === "cache") showFigures();
  drawShards();
  showKeys(view, database);
  showSlow(view, seenAt);
}

/** @param {number[]} used the databases that are in use */
function showChoices(used) {
  const numbers = [...new Set([0, ...used, database ?? 0])].sort((a, b) => a - b);
  const select = /** @type {HTMLSelectElement} */ (byId("database"));
  // The key browser always shows one database.
  const hasAll = tab() !== "keys";
  show(select, hasAll && el("option", { value: "", "data-key": "all" }, "all"), ...numbers.map((number) => el("option", { value: number, "data-key": number }, number)));
  select.value = String(database ?? (hasAll ? "" : 0));
}

/** @param {number | null} number */
function chooseDatabase(number) {
  if ((number ?? 0) !== (database ?? 0)) resetBrowser();
  database = number;
  void refresh();
}

function drawShards() {
  if (!view) return;
  showNodes(view, isMarked ? chosen : null);
  showShards(view, seenAt, chosen);
}

/**
 * @param {Element | null} button
 * @param {boolean} isDisabled
 */
function setDisabled(button, isDisabled) {
  if (isDisabled) {
    button?.setAttribute("aria-disabled", "true");
    button?.setAttribute("aria-describedby", "only-looks");
  } else {
    button?.removeAttribute("aria-disabled");
    button?.removeAttribute("aria-describedby");
  }
}

/** @param {string} text */
function setFreshness(text) {
  const shown = byId("freshness");
  shown.classList.toggle("old", text !== "");
  show(shown, text);
}

/** @param {string} reason */
function tellSilence(reason) {
  if (view) {
    const seconds = Math.round((Date.now() - seenAt) / 1000);
    setFreshness(`${reason} The data shown is ${seconds} s old.`);
  } else {
    showHeadline("bad", "Cluster status unavailable");
    show(byId("verdict"));
    setFreshness(reason);
  }
}

/** @param {string} reason */
function askForLogin(reason) {
  const wasLoggedIn = isLoggedIn();
  logOut();
  view = null;
  resetBrowser();
  for (const id of ["prefixes", "biggest"]) show(byId(id));
  byId("all").hidden = true;
  byId("log-out").hidden = true;
  byId("login").hidden = false;
  show(byId("who"));
  setFreshness("");
  showHeadline("", "Log in");
  byId("login-reason").textContent = wasLoggedIn ? `${reason.charAt(0).toUpperCase()}${reason.slice(1)}.` : "Log in with the same ACL user as on the Redis port.";
  byId("login-reason").classList.toggle("old", wasLoggedIn);
  document.querySelector("input")?.focus();
}

/** @param {number} shard */
function choose(shard) {
  chosen = shard;
  isMarked = true;
  /** @type {HTMLInputElement} */ (byId("shard-number")).value = String(shard);
  drawShards();
}

/** @param {MouseEvent} event */
function shardAt(event) {
  const band = event.target instanceof Element && event.target.closest("[data-band]");
  if (!band || !view) return null;
  const { left, width } = band.getBoundingClientRect();
  const at = Math.floor(((event.clientX - left) / width) * view.shards.length);
  return bandOrder(view)[Math.min(Math.max(at, 0), view.shards.length - 1)];
}

document.addEventListener("click", (event) => {
  const shard = shardAt(event);
  if (shard !== null) return choose(shard);
  const link = event.target instanceof Element && event.target.closest("a");
  if (link && link.dataset.name !== undefined) {
    const of = Number(link.dataset.in);
    if (of !== (database ?? 0)) chooseDatabase(of);
    return void openKey(link.dataset.name, of);
  }
  const button = event.target instanceof Element && event.target.closest("button");
  if (!button || !view) return;
  const { act, sort, shard: named } = button.dataset;
  if (button.dataset.database) {
    chooseDatabase(Number(button.dataset.database));
  } else if (sort) {
    sortBy(sort);
    drawShards();
  } else if (named) {
    choose(Number(named));
  } else if (act && view.user.why_not_operate) {
    note(`Not allowed: ${view.user.why_not_operate}.`, "bad");
  } else if (act) {
    const order = orderOf(button.dataset, view);
    if (order) void confirm(order, refresh);
  }
});

document.addEventListener("mousemove", (event) => {
  if (view) hover(view, shardAt(event), isMarked ? chosen : null);
});

byId("shard-number").addEventListener("input", (event) => {
  const { value } = /** @type {HTMLInputElement} */ (event.target);
  if (value !== "") choose(Number(value));
});

byId("login").addEventListener("submit", (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const given = new FormData(form);
  logIn(String(given.get("user")), String(given.get("password")));
  /** @type {HTMLInputElement} */ (form.elements.namedItem("password")).value = "";
  void refresh();
});

byId("database").addEventListener("change", (event) => {
  const { value } = /** @type {HTMLSelectElement} */ (event.target);
  chooseDatabase(value === "" ? null : Number(value));
});

byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  void searchKeys(database ?? 0, true);
});

addEventListener("hashchange", () => {
  draw();
  void refresh();
});

byId("log-out").addEventListener("click", () => {
  logOut();
  void refresh();
});

document.addEventListener("visibilitychange", () => {
  if (!document.hidden) void refresh();
});

resetBrowser();
void refresh();
