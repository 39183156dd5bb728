// The response types of GET /v1/dashboard, for type checking. Not served to browsers.

export interface UserRights {
  name: string;
  why_not_operate: string | null;
  why_no_keys: string | null;
  why_no_slow_commands: string | null;
}

export interface NodeView {
  id: string;
  host: string;
  port: number;
  http_port: number;
  zone: string;
  version: string;
  state: "up" | "down" | "draining" | "drained" | "suspect";
  silent_ms: number | null;
  leads: number;
  holds: number;
  lag_entries_max: number;
  memory_bytes: number;
  data_bytes: number;
  ops_per_sec: number;
  clients: number;
  p99_us: number | null;
  uptime_s: number;
}

export interface SkewedShard {
  shard: number;
  kind: "oversized" | "hot";
  amount: number;
  percent: number;
  cause: { kind: "key" | "hash_tag" | "slot"; slot: number; percent: number; name: string | null } | null;
  advice: string;
}

export interface ClusterView {
  id: string;
  leader: string;
  seen_by?: string;
  replicas: number;
  shards: number;
  moves: { copying: number; waiting: number; bytes_left: number };
  splitting?: { shard: number; child: number; at: number };
  skewed_shards?: SkewedShard[];
  problems: string[];
  advice: string[];
  warnings: string[];
  nodes: NodeView[];
}

/** Nodes are told by their places among the cluster's nodes. */
export interface ShardBrief {
  slots?: [number, number] | null;
  leader: number | null;
  copies: number[];
  unready?: number[];
  bytes: number;
  applied: number;
  moving?: boolean;
}

export interface BusyKey {
  key: string;
  database: number;
  per_sec: number;
  writes_per_sec: number;
}

export interface SlowCommand {
  node: string;
  at: number;
  duration_us: number;
  command: string;
  client: string;
  client_name: string;
}

export interface Dashboard {
  user: UserRights;
  cluster: ClusterView;
  shards: ShardBrief[];
  busy_keys: BusyKey[];
  slow_commands: SlowCommand[];
}

/** What GET /v1/plan/remove/{node} answers. */
export interface Plan {
  copies: number;
  bytes: number;
  leaders: number;
  seconds: number;
  refused: string | null;
}

/** What is asked before something is done. */
export interface Order {
  title: string;
  /** Says what will happen, or throws why nothing can. */
  tell: () => string[] | Promise<string[]>;
  yes: string;
  path: string;
  body: object;
}

/** What the page remembers of the time before: figures a second or two apart. */
export interface Moment {
  at: number;
  ops: number;
  p99: number;
  memory: number;
  clients: number;
}
