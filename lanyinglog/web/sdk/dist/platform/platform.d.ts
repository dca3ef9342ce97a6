import type { Canceller, HttpRequest, HttpResponse, MiniProgram, PlaceStorage } from "./types.js";
import type { SocketListener, TlsOptions, Transport } from "./types.js";
/** Whether this is the build for apps. The other builds drop the code that depends on it. */
export declare const IS_MINI: boolean;
export declare const isMiniProgram: () => boolean;
/**
 * Checks that the platform has what the client needs, and throws `unsupported` if not. In apps, it also adopts the mini
 * program's API.
 */
export declare function setUp(_program?: MiniProgram): void;
export declare function requireWebSocket(): void;
export declare const hasTcp: () => boolean;
/** Where a worker runs, as far as the platform tells. */
export declare function hostAndProcess(): {
    host?: string;
    process?: number;
};
export declare function defaultServer(): string | undefined;
export declare function openWebSocket(listener: SocketListener, url: string, protocol: string): Transport;
export declare function openTcp(listener: SocketListener, address: string, tls?: TlsOptions): Promise<Transport>;
export declare const newCanceller: () => Canceller;
/**
 * Sends an HTTP request. An event stream bypasses the cache, with which Firefox would hold a request until another
 * tab's stream of the same URL has ended.
 */
export declare function sendHttp(url: string, request: HttpRequest): Promise<HttpResponse>;
/** The words for a request that has got no response. A browser does not say whether it was the network or CORS. */
export declare const NO_ANSWER: string;
/**
 * Repeats the import that has failed with `error`. Older versions of Chromium remember a failure until the page is
 * reloaded, but not under another fragment. Bundlers rename the file, so only the error knows its URL.
 */
export declare function importAgain(error: Error): Promise<any>;
/** Asks the user to allow Web Push, or throws. */
export declare function askToNotify(): Promise<void>;
/** Calls `listener` when the network may be back, or a connection may have died unnoticed. Returns what undoes this. */
export declare function onResume(listener: (isNetworkNew?: boolean) => void): () => void;
/** Calls `listener` when the browser is online again. What it has sent before may never be answered. */
export declare function onOnline(listener: () => void): () => void;
/** Whether the browser says that it has no network. A node on the same machine answers all the same. */
export declare const isOffline: () => boolean;
/** Calls the listeners of `onResume` in apps, and does nothing elsewhere. */
export declare function resume(): void;
/** Returns monotonic seconds, for timeouts. In apps this clock stands still in the background. */
export declare const now: () => number;
/**
 * Returns monotonic seconds that also pass in the background, for what expires at the nodes, whose time does not stand
 * still.
 */
export declare const realNow: () => number;
export declare const inMicrotask: (work: () => void) => void;
/** Runs `work` soon: in Node.js after the I/O that is ready, and elsewhere in a microtask. */
export declare const afterIo: (work: () => void) => unknown;
export declare const toBytes: (text: string) => Uint8Array;
/** Decodes `data` as UTF-8, and throws if it is not. */
export declare const toText: (data: Uint8Array) => string;
/** Decodes `data` as UTF-8. It replaces what is not, and drops a byte order mark. */
export declare const toLenientText: (data: Uint8Array) => string;
export declare const PRINTABLE: RegExp;
export declare const WORD: RegExp;
/** Whether `randomBytes` would throw, because it needs the seed of a node's welcome. */
export declare const needsSeed: () => boolean;
export declare function setSeed(_seed: string): void;
export declare const randomBytes: (count: number) => Uint8Array;
/** Returns the SHA-256 of `data`. A page from plain HTTP has no `crypto.subtle`. */
export declare function sha256(data: Uint8Array): Promise<Uint8Array>;
export declare const defaultStorage: () => PlaceStorage | undefined;
