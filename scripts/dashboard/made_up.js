// Answers of a cluster that is not there, for what a machine has no room for: a page with 50 nodes.

/** Chance that is the same each time. */
function chance(seed) {
  let state = seed;
  return () => {
    state = (state * 1_103_515_245 + 12_345) % 2_147_483_648;
    return state / 2_147_483_648;
  };
}

/**
 * What GET /v1/dashboard would answer.
 * @param {number} count of nodes
 * @param {number} shards
 * @param {number} second since the first answer
 */
export function madeUp(count, shards, second) {
  const random = chance(7);
  const nodes = Array.from({ length: count }, (_, at) => {
    const busy = 9_000 + random() * 9_000 + (at === 7 ? 30_000 : 0);
    return {
      id: Array.from({ length: 40 }, () => Math.floor(random() * 16).toString(16)).join(""),
      host: `10.0.${at % 3}.${10 + Math.floor(at / 3)}`,
      port: 6379,
      http_port: 8379,
      zone: ["north", "south", "west"][at % 3],
      version: "0.1.0",
      state: at === 11 ? "down" : at === 20 ? "draining" : "up",
      silent_ms: at === 11 ? 34_000 + second * 1000 : 400,
      leads: 0,
      holds: 0,
      lag_entries_max: 0,
      memory_bytes: 2.1e9 + random() * 4e8,
      data_bytes: 1.8e9 + random() * 3e8,
      ops_per_sec: at === 11 ? 0 : Math.round(busy * (1 + 0.1 * Math.sin(second / 9 + at))),
      clients: at === 11 ? 0 : 20 + Math.floor(random() * 30),
      p99_us: at === 11 ? null : Math.round(700 + random() * 600),
      uptime_s: 800_000,
    };
  });
  const briefs = Array.from({ length: shards }, (_, shard) => {
    const first = Math.floor(random() * count);
    const copies = [0, 1, 2].map((copy) => (first + copy * (count % 7 === 0 ? 3 : 7)) % count);
    const leader = copies.find((at) => nodes[at].state === "up") ?? null;
    const unready = copies.filter((at) => nodes[at].state === "down");
    copies.forEach((at) => (nodes[at].holds += 1));
    if (leader !== null) nodes[leader].leads += 1;
    const rate = 40 + random() * 500 + (shard === 99 ? 6_000 : 0);
    const slots = [Math.floor((shard * 16_384) / shards), Math.floor(((shard + 1) * 16_384) / shards) - 1];
    return { slots, group: shard, leader, copies, ...(unready.length > 0 && { unready }), bytes: 3e7 + random() * 9e6, applied: 1e6 + Math.round(rate * second) };
  });
  const lost = briefs.filter((shard) => shard.unready).length;
  const down = nodes.find((node) => node.state === "down");
  const name = down && `node ${down.id.slice(0, 8)} (${down.host}:${down.port})`;
  return {
    user: { name: "default", why_not_operate: null, why_no_keys: null, why_no_slow_commands: null },
    cluster: {
      id: "c0ffee00c0ffee00c0ffee00c0ffee00c0ffee00",
      epoch: 9_120,
      leader: nodes[0].id,
      replicas: 3,
      shards,
      shards_without_leader: 0,
      shards_short: lost,
      moves: { copying: 2, waiting: 11, bytes_left: 4e8 },
      problems: down ? [`${name} is down: no heartbeat for ${34 + second} s`, `fewer than 3 voting replicas are up and in sync for ${lost} shards`] : [],
      advice: ["Restart it with the same --dir. If it is permanently lost, start a new node and run `ringfort node remove` with the id of this one.", "The copies are brought up to date by themselves as soon as their nodes are back, or others take their place."],
      warnings: [],
      nodes,
    },
    shards: briefs,
    busy_keys: [
      { key: "session:8f31c0", base64: null, share: 0.04, database: 0, per_sec: 31_200, writes_per_sec: 210 },
      { key: "feature-flags", base64: null, share: 0.02, database: 0, per_sec: 12_900, writes_per_sec: 0 },
      { key: "rate:<img src=x onerror=alert(1)>", base64: null, share: 0.01, database: 2, per_sec: 4_800, writes_per_sec: 4_800 },
    ],
    slow_commands: [
      { node: nodes[3 % count].id, at: Date.now() / 1000 - 12, duration_us: 48_211, command: "ZUNIONSTORE ranking:week 7 ranking:mon ranking:tue ranking:wed ranking:thu", client: "10.0.9.4:51122", client_name: "reports" },
      { node: nodes[9 % count].id, at: Date.now() / 1000 - 340, duration_us: 12_090, command: "KEYS session:*", client: "10.0.9.7:40110", client_name: "" },
    ],
  };
}
