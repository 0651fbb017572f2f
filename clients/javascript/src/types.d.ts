/// <reference lib="esnext.disposable" />

/**
 * Starts nodes on free ports in a temporary directory, and waits until they serve. Nodes and
 * directory go at `close`, and when this process ends, in whatever way.
 */
export function startDuramen(options?: Options): Promise<Cluster>;

/** The path of the program in this platform's package. Throws if there is none. */
export function programPath(): string;

export interface Options {
  /** From 1, the default, to 7. */
  nodes?: number;
  /** Each is `NAME` or `NAME:PARTITIONS`. */
  topics?: readonly string[];
  /** Further flags of `duramen serve`, for each node. */
  flags?: readonly string[];
  /** Variables for the nodes. They get no `DURAMEN_` variable of this process. */
  env?: Readonly<Record<string, string>>;
  /** Another program than that of the package: a path, or a name in `PATH`. */
  binary?: string;
}

export interface Cluster extends AsyncDisposable {
  /** Kafka's addresses. A restart does not change them. */
  readonly brokers: string[];
  /** The same, with commas. */
  readonly bootstrapServers: string;
  /** The schema registry, at the first node. */
  readonly schemaRegistryUrl: string;
  readonly nodes: ClusterNode[];
  readonly directory: string;
  /** The node with that broker id. */
  node(id: number): ClusterNode;
  /** Ends a node as `kill -9` does. */
  kill(id: number): Promise<void>;
  /** Ends a node by SIGTERM, at which it hands its partitions over. */
  stop(id: number): Promise<void>;
  /** Starts a node again, with its data and ports but without its faults; waits until it serves. */
  start(id: number): Promise<void>;
  /** Makes the next requests of a kind fail. */
  addFault(request: Request, fault: Effect & Scope): Promise<void>;
  /** The faults of one node or of all that run, also those that are spent. */
  faults(node?: number): Promise<Fault[]>;
  /** Removes the faults of one node or of all that run. */
  clearFaults(node?: number): Promise<void>;
  /** Kills the nodes and removes their directory. A second call does nothing. */
  close(): Promise<void>;
}

/** A node as it was when the cluster was asked. Addresses are `host:port`. */
export interface ClusterNode {
  /** Kafka's broker id, from 1. */
  id: number;
  name: string;
  /** `null` after `kill` or `stop`. */
  pid: number | null;
  kafka: string;
  rpc: string;
  http: string;
  dataDir: string;
  /** The path of its log file. */
  log: string;
}

export type Request = "produce" | "fetch" | "offset-commit" | "heartbeat" | "end-txn";

export interface Effects {
  /** An error of Kafka, such as `NOT_LEADER_OR_FOLLOWER`, is answered instead of the work. */
  error: string;
  /** The node waits before the work. */
  delayMs: number;
  /** The node does the work, and closes the connection instead of answering. */
  loseAnswer: true;
  /** The node closes the connection before the work. */
  disconnect: true;
}

/** Exactly one of the effects. */
export type Effect = {
  [Name in keyof Effects]: Pick<Effects, Name> & {
    [Other in Exclude<keyof Effects, Name>]?: never;
  };
}[keyof Effects];

export interface Scope {
  /** How many requests fail on each node: 1 by default. */
  times?: number;
  topic?: string;
  clientId?: string;
  /** By default every node that runs gets the fault. */
  node?: number;
}

/** A fault on one node. */
export interface Fault extends Partial<Effects>, Scope {
  request: Request;
  node: number;
  times: number;
  /** How many requests it has hit. */
  fired: number;
}
