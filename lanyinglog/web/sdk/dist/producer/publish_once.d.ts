/** Publishes a batch whose producer id is derived from its name and content, so that the log detects a repetition. */
import { type Draft } from "../batch.js";
import { type Condition } from "../conditions.js";
import type { Logs } from "../logs.js";
import { type Ack } from "./publisher.js";
/** Stores `drafts`, unless the log has a batch of the same `name` and `identity`. */
export declare function publishOnce(logs: Logs, name: string, drafts: Draft[], identity: Draft[], conditions: Condition[], timeout: number): Promise<Ack[]>;
