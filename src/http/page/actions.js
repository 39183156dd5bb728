// Admin actions, each with a confirmation dialog that describes its effect.

import { ask, Refused } from "./api.js";
import { byId, el, show } from "./dom.js";
import { address, bytes, counted, seconds } from "./format.js";
import { othersInGroup } from "./shards.js";

/** @typedef {import("./types.js").Dashboard} Dashboard */
/** @typedef {import("./types.js").NodeView} NodeView */
/** @typedef {import("./types.js").Order} Order */

const NOTICE_MS = 10_000;

/**
 * @param {string} path
 * @param {object} body
 * @returns {Promise<string>}
 */
async function post(path, body) {
  return (await ask(path, body)).message;
}

/** @param {NodeView} node @returns {Order} */
function drain(node) {
  return {
    title: `Drain ${address(node)}?`,
    async tell() {
      /** @type {import("./types.js").Plan} */
      const plan = await ask(`/v1/plan/remove/${node.id}`);
      if (plan.refused) throw new Refused(409, plan.refused);
      return [
        `Other nodes take over the ${counted(plan.leaders, "shard", "shards")} that it leads. Clients see a brief delay but no errors.`,
        plan.copies > 0
          ? `Its replicas are then rebuilt on other nodes: ${counted(plan.copies, "replica", "replicas")}, ${bytes(plan.bytes)}, at least ${seconds(plan.seconds)}.`
          : "No replicas need to be rebuilt.",
        "The node keeps serving clients. Undrain cancels the drain at any time.",
      ];
    },
    yes: "Drain node",
    run: () => post(`/v1/nodes/${node.id}/drain`, {}),
  };
}

/** @param {NodeView} node @returns {Order} */
function undrain(node) {
  return {
    title: `Undrain ${address(node)}?`,
    tell: () => ["The node returns to service and receives its share of replicas and leaders."],
    yes: "Undrain node",
    run: () => post(`/v1/nodes/${node.id}/undrain`, {}),
  };
}

/** @returns {Order} */
function rebalance() {
  return {
    title: "Rebalance the cluster?",
    tell: () => [
      "Leaders and replicas are spread more evenly than automatic placement does.",
      "New replicas are created before old ones are removed, throttled to protect client traffic. A balanced cluster is not changed.",
    ],
    yes: "Rebalance",
    run: () => post("/v1/rebalance", {}),
  };
}

/**
 * @param {Dashboard} view
 * @param {NodeView} node
 * @param {number} shard
 * @returns {Order}
 */
function transfer({ cluster, shards }, node, shard) {
  const leader = shards[shard].leader;
  const before = leader === null ? "none" : address(cluster.nodes[leader]);
  const others = othersInGroup(shards, shard);
  return {
    title: `Transfer leadership of shard ${shard}${others > 0 ? ` and ${others} more in its group` : ""} to ${address(node)}?`,
    tell: () => [
      `Current leader: ${before}. No data is copied. Clients see a brief delay but no errors.`,
      "Automatic leader balancing may move the leadership again.",
    ],
    yes: "Make leader",
    run: () => post(`/v1/shards/${shard}/transfer`, { to: node.id }),
  };
}

/**
 * The action for a button.
 * @param {DOMStringMap} button
 * @param {Dashboard} view
 * @returns {Order | null}
 */
export function orderOf(button, view) {
  if (button.act === "rebalance") return rebalance();
  const node = view.cluster.nodes.find((node) => node.id === button.node);
  if (!node) return null;
  if (button.act === "drain") return drain(node);
  if (button.act === "undrain") return undrain(node);
  return transfer(view, node, Number(button.ofShard));
}

/** Counts dialogs, so that a late response does not appear in the next one. */
let opened = 0;

/**
 * Describes the action, and runs it if the user confirms.
 * @param {Order} order
 * @param {(isDone: boolean) => void} done
 */
export async function confirm(order, done) {
  const dialog = /** @type {HTMLDialogElement} */ (byId("dialog"));
  const yes = /** @type {HTMLButtonElement} */ (byId("dialog-yes"));
  const no = byId("dialog-no");
  const mine = (opened += 1);
  show(byId("dialog-title"), order.title);
  yes.textContent = order.yes;
  yes.hidden = true;
  no.textContent = "Cancel";
  tell(["Computing the plan ..."]);
  no.onclick = () => dialog.close();
  yes.onclick = (event) => {
    event.preventDefault();
    dialog.close();
    void carryOut(order, done);
  };
  dialog.showModal();
  no.focus();
  try {
    const lines = await order.tell((line) => {
      if (mine !== opened || !dialog.open) throw new Error("the dialog was closed");
      tell([line]);
    });
    if (mine !== opened) return;
    tell(lines);
    yes.hidden = false;
  } catch (error) {
    if (mine !== opened) return;
    tell(["This action is not possible now.", reasonOf(error)]);
    no.textContent = "Close";
  }
}

/** @param {string[]} lines */
function tell(lines) {
  show(byId("dialog-text"), ...lines.map((line) => el("p", {}, line)));
}

/** @param {unknown} error */
function reasonOf(error) {
  const reason = error instanceof Error ? error.message : String(error);
  return reason.charAt(0).toUpperCase() + reason.slice(1);
}

/**
 * @param {Order} order
 * @param {(isDone: boolean) => void} done
 */
async function carryOut(order, done) {
  note(`${order.yes}: in progress ...`, "");
  try {
    note(await order.run(), "well");
    done(true);
  } catch (error) {
    note(reasonOf(error), "bad");
    done(false);
  }
}

let hides = 0;

/**
 * @param {string} text
 * @param {string} mood
 */
export function note(text, mood) {
  const notice = byId("notice");
  show(notice, text);
  notice.className = `notice ${mood}`;
  notice.hidden = false;
  clearTimeout(hides);
  // Errors stay visible until the next notice.
  if (mood !== "bad") hides = setTimeout(() => (notice.hidden = true), NOTICE_MS);
}
