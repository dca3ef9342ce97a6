/** Publishes a batch whose producer id is derived from its name and content, so that the log detects a repetition. */
import { type Draft } from "../batch.js";
import { type Condition } from "../conditions.js";
import type { Logs } from "../logs.js";
import { type Ack } from "./publisher.js";
/** Stores `drafts` once. The log refuses them with `key_reused` if it has a batch of this `name` and another `identity`. */
export declare function publishOnce(logs: Logs, name: string, drafts: Draft[], identity: Draft[], conditions: Condition[], timeout: number): Promise<Ack[]>;
