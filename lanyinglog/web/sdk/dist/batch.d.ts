import { LanyingError } from "./errors.js";
export declare const BATCH_HEAD_BYTES = 36;
export declare const RUN_HEAD_BYTES = 20;
export declare const RUNS_MAX = 1024;
/** Bytes, text, or an object or array, which is stored as JSON. Text and JSON get a `content-type` header. */
export type Payload = string | Uint8Array | object;
export type Headers = Record<string, string>;
export interface MessageOptions {
    /** Stored with the message. A `key_shared` consumer group preserves order per key. */
    key?: string | Uint8Array | null;
    headers?: Headers | null;
}
export declare const badBatch: (message: string) => LanyingError;
/** A message received by a subscriber. */
export declare class Message {
    readonly seq: number;
    readonly topic: string;
    readonly key: Uint8Array | null;
    readonly headers: Headers;
    readonly payload: Uint8Array;
    private readonly _first;
    private readonly _index;
    /** The log that stores it, and in which `seq` counts. */
    log: string;
    constructor(seq: number, topic: string, key: Uint8Array | null, headers: Headers, payload: Uint8Array, _first: bigint, _index: number);
    /** Nanoseconds since the epoch, unique in the log. */
    get timestamp(): bigint;
    get time(): Date;
    /** The payload as text. Bytes that are not UTF-8 are replaced. */
    get text(): string;
    json(): any;
}
/** A validated message, not yet encoded. */
export interface Draft {
    topic: string;
    payload: Uint8Array;
    key: Uint8Array | null;
    headers: Uint8Array | null;
    /** The headers that are stored if the batch has no room for the content type of text. */
    untyped?: Uint8Array | null;
    /** Whether the payload is an object or an array that the client has encoded. */
    isJson?: boolean;
    /** An upper bound on its encoded size. */
    bytes: number;
}
/** Returns `headers`, or none for null. Throws for a `Map` and the like, whose entries would be lost. */
export declare function checkHeaders(headers?: Headers | null): Headers;
/** Validates one message. Topic syntax is checked by the node. */
export declare function draftOf(topic: string, payload: Payload, options?: MessageOptions): Draft;
/**
 * Returns the `headers` that a row keeps with its new `value`. Text and JSON each bring their own content type, which
 * replaces that of the other.
 */
export declare function keptHeaders(headers: Headers, value: Payload): Headers;
export declare function encodeRun(drafts: Draft[]): Uint8Array;
/** Encodes `drafts` as runs. Adjacent messages of one topic share a run. */
export declare function encodeRuns(drafts: Draft[]): Uint8Array[];
export declare function encodeBatch(producer: Uint8Array, number: number, runs: Uint8Array[], conditions?: Uint8Array): Uint8Array;
/** Decodes a run, or throws if it is damaged. Message i has seq `firstSeq + i` and time `timestamp + i`. */
export declare function decodeRun(run: Uint8Array, firstSeq: number, timestamp: bigint): Message[];
export declare const isMixed: (run: Uint8Array) => boolean;
/** Decodes a mixed run (`format/mixed_run.py`) whose messages have `seqs`, or throws if it is damaged. */
export declare function decodeMixed(run: Uint8Array, seqs: number[]): Message[];
/**
 * Returns `filter` unless it has a wildcard of MQTT, with which a reader would wait for ever, or is too long. A node
 * would close the connection for that, and a page would retry forever.
 */
export declare function checkFilter(filter: string): string;
/**
 * Escapes `name`, such as a user name, as one topic token: `anna.b*` becomes `anna%2Eb%2A`. This is the value of
 * `{sub}` in a key's filters. Different names give different tokens.
 */
export declare function topicToken(name: string): string;
