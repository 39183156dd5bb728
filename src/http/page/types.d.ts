// The response types of the REST API, for type checking. Not served to browsers.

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
  layout_change?: string;
  splitting?: { shard: number; child: number; at: number };
  skewed_shards?: SkewedShard[];
  problems: string[];
  advice: string[];
  warnings: string[];
  nodes: NodeView[];
}

/** Nodes are told by their places among the cluster's nodes. */
export interface ShardBrief {
  slots: [number, number];
  group: number;
  leader: number | null;
  copies: number[];
  unready?: number[];
  bytes: number;
  applied: number;
  moving?: boolean;
}

export interface BusyKey {
  key: string;
  base64: string;
  share: number;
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
  /** Says what will happen, or throws why nothing can. `progress` throws once the dialog is closed. */
  tell: (progress: (line: string) => void) => string[] | Promise<string[]>;
  yes: string;
  /** Returns what to report. */
  run: () => Promise<string>;
}

export interface Latency {
  p50_us: number;
  p99_us: number;
}

export interface Figures {
  at: number;
  hit_ratio: number | null;
  hits_per_sec: number;
  misses_per_sec: number;
  evictions_per_sec: number;
  expirations_per_sec: number;
  errors_per_sec: number;
  reads_per_sec: number;
  writes_per_sec: number;
  keys: number;
  expiring_keys: number;
  data_bytes: number;
  memory_bytes: number;
  memory_limit_bytes: number | null;
  read_latency: Latency | null;
  write_latency: Latency | null;
}

export interface Cache {
  total: Figures;
  databases: { database: number; figures: Figures }[];
  history: Figures[];
  missing: string[];
}

export interface Chart {
  title: string;
  value: (now: Figures) => string;
  more: (now: Figures) => string;
  lines: { name: string; of: (at: Figures) => number | null; style?: string }[];
  /** A fixed top of the axis. */
  top?: number;
  /** The factor between the units of the axis. */
  base?: number;
  axis: (value: number) => string;
  exact: (value: number) => string;
}

export interface KeysReport {
  prefixes: { prefix: string | null; database: number | null; keys: number; memory_bytes: number; reads_per_sec: number; hit_ratio: number | null; lookups_sampled: number }[];
  biggest: { key: string; base64: string | null; database: number; kind: string; memory_bytes: number }[];
  progress: number;
}

export interface IndexView {
  name: string;
  database: number;
  key_type: string;
  prefixes: string[];
  fields: string[];
  documents: number;
  failures: number;
  memory_bytes: number;
  progress: number;
}

/** Text, or binary data. */
export type Data = string | { base64: string };

export interface KeySummary {
  kind: string;
  ttl_ms: number | null;
  memory_bytes: number;
}

export interface KeyView extends KeySummary {
  encoding: string;
  length: number | null;
  value: any;
}
