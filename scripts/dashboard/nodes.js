// Real nodes on this machine, a connection to them, and what they cost.

import { spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";

const START_MS = 180_000;

/** @param {number} ms */
export function sleep(ms) {
  return new Promise((done) => setTimeout(done, ms));
}

/**
 * Waits for what must come about.
 * @template T
 * @param {string} what
 * @param {() => Promise<T> | T} look gives something true once it has
 * @param {number} [limit]
 * @returns {Promise<NonNullable<T>>}
 */
export async function until(what, look, limit = START_MS) {
  const ends = Date.now() + limit;
  for (;;) {
    const found = await look();
    if (found) return found;
    if (Date.now() > ends) throw new Error(`waited in vain until ${what}`);
    await sleep(100);
  }
}

async function freePorts(count) {
  const servers = Array.from({ length: count }, () => net.createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => new Promise((done) => server.once("listening", done))));
  const ports = servers.map((server) => server.address().port);
  await Promise.all(servers.map((server) => new Promise((done) => server.close(done))));
  return ports;
}

/** Nodes that form one cluster. Whoever starts them ends them. */
export class Nodes {
  /**
   * @param {number} count
   * @param {string[]} [flags] for each
   */
  static async start(count, flags = []) {
    const nodes = new Nodes();
    const ports = await freePorts(count * 4);
    nodes.members = Array.from({ length: count }, (_, at) => {
      const [port, http, peer, cluster] = ports.slice(at * 4);
      return { port, http, peer, cluster, dir: join(nodes.dir, String(at)), child: null, log: "" };
    });
    const peers = nodes.members.map((member) => `127.0.0.1:${member.peer}`).join(",");
    nodes.flags = [...flags, ...(count > 1 ? ["--join", peers, "--bootstrap-expect", String(count)] : [])];
    nodes.members.forEach((_, at) => nodes.startOne(at));
    return nodes;
  }

  constructor() {
    this.dir = mkdtempSync(join(tmpdir(), "ringfort-dashboard-"));
    this.members = [];
    this.flags = [];
  }

  startOne(at) {
    const member = this.members[at];
    const own = { port: member.port, "http-port": member.http, "peer-port": member.peer, "cluster-port": member.cluster, dir: member.dir, threads: 1, "log-level": "warn" };
    const flags = Object.entries(own).flatMap(([name, value]) => [`--${name}`, String(value)]);
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("RINGFORT_")));
    member.child = spawn(process.env.RINGFORT_BIN, ["serve", ...flags, ...this.flags], { env, stdio: ["ignore", "ignore", "pipe"] });
    member.child.stderr.on("data", (text) => (member.log = (member.log + text).slice(-4000)));
  }

  /** Without a farewell. */
  kill(at) {
    this.members[at].child.kill("SIGKILL");
  }

  address(at) {
    return `127.0.0.1:${this.members[at].port}`;
  }

  url(at) {
    return `http://127.0.0.1:${this.members[at].http}/`;
  }

  async cluster(at = 0) {
    const answer = await fetch(`${this.url(at)}v1/cluster`).catch(() => null);
    return answer?.ok ? answer.json() : null;
  }

  async areWell() {
    try {
      await until("all nodes are there and nothing is wrong", async () => {
        const cluster = await this.cluster();
        const led = cluster?.nodes.reduce((all, node) => all + node.leads, 0);
        return cluster?.nodes.length === this.members.length && led === cluster.shards && cluster.problems.length === 0 && cluster.moves.copying + cluster.moves.waiting === 0;
      });
    } catch (error) {
      this.members.forEach((member, at) => console.error(`node ${at}: ${member.log}`));
      throw error;
    }
  }

  /** Processor time of each node so far, in seconds. */
  cpu() {
    return this.members.map((member) => {
      const stat = readFileSync(`/proc/${member.child.pid}/stat`, "utf8");
      const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
      return (Number(fields[11]) + Number(fields[12])) / 100;
    });
  }

  async stop() {
    const running = this.members.map((member) => member.child).filter((child) => child && child.exitCode === null && child.signalCode === null);
    const ended = running.map((child) => new Promise((done) => child.once("exit", done)));
    running.forEach((child) => child.kill("SIGKILL"));
    await Promise.all(ended);
    rmSync(this.dir, { recursive: true, force: true });
  }
}

/** A client of the Redis port. Replies are thrown away but for errors. */
export class Client {
  constructor(port) {
    this.socket = net.connect(port, "127.0.0.1");
    this.socket.on("error", () => {});
    this.socket.on("data", (reply) => {
      if (reply.toString().startsWith("-")) this.error = reply.toString();
    });
  }

  ask(...words) {
    this.together([words]);
  }

  /** Sends several commands as one pipeline. */
  together(commands) {
    const encoded = (words) => `*${words.length}\r\n${words.map((word) => `$${Buffer.byteLength(word)}\r\n${word}\r\n`).join("")}`;
    this.socket.write(commands.map(encoded).join(""));
  }

  end() {
    this.socket.destroy();
  }
}
