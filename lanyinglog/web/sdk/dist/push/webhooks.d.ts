/** The settings of a webhook that can be changed. For each number, 0 restores the default. */
export interface WebhookSettings {
    /** The most requests under way, for all pushers together. */
    concurrency?: number;
    /** The most requests a second, for all pushers together. */
    rate?: number;
    /** The seconds that the receiver may take to answer. */
    requestTimeout?: number;
    /** Replaces the webhook's own headers, which are never shown again. */
    headers?: Record<string, string>;
}
export interface WebhookOptions extends WebhookSettings {
    /** The first message to send: `new` (the default), `first` or a seq. */
    start?: "new" | "first" | number;
    /** Whether retention keeps the messages that are not delivered yet. */
    hold?: boolean;
    /** The seconds between attempts. After the last attempt, a message becomes a dead letter. */
    backoff?: number[];
}
/** A webhook's settings and state. docs/webhooks.md describes the fields. */
export interface WebhookInfo {
    name: string;
    url: string;
    filters: string[];
    created: number;
    why: string;
    words: string;
    pushers: number;
    behind: number;
    retrying: number;
    letters: number;
    missed: number;
    delivered: number;
    counts: Record<string, number>;
    success_rate: number | null;
    delay_p50_s: number | null;
    delay_p99_s: number | null;
    answers: {
        time: number;
        answer: string;
    }[];
    concurrency: number | null;
    rate: number | null;
    request_timeout_s: number;
    /** How many headers of its own it has. */
    headers: number;
}
/** One request for a message. `retried` means that it used none of the message's attempts. */
export interface WebhookAttempt {
    seq: number;
    log: string;
    time: number;
    seconds: number;
    outcome: "sent" | "failed" | "retried";
    answer: string;
    pusher: string;
}
export declare class Webhooks {
    private readonly _push;
    private _request;
    /** Sends the messages that match `filter` to `url`. Resolves to the secret, which is never shown again. */
    add(name: string, url: string, filter: string | string[], options?: WebhookOptions): Promise<string>;
    list(): Promise<WebhookInfo[]>;
    info(name: string): Promise<WebhookInfo>;
    /** Has a pusher send one signed request at once, and resolves to the receiver's answer. */
    test(name: string): Promise<{
        ok: boolean;
        answer: string;
        seconds: number;
        pusher: string;
    }>;
    setUrl(name: string, url: string): Promise<void>;
    /** Changes the given settings, and leaves the others. */
    set(name: string, changes: WebhookSettings & {
        url?: string;
    }): Promise<void>;
    /** Tries the waiting messages now. Resolves to the number that waited for a retry. */
    retry(name: string): Promise<number>;
    /** The recent attempts, newest first: of all messages, or of those with this `seq` or in this `log`. */
    attempts(name: string, options?: {
        seq?: number;
        log?: string;
    }): Promise<WebhookAttempt[]>;
    pause(name: string): Promise<void>;
    resume(name: string): Promise<void>;
    /**
     * Replaces the webhook's secret, and resolves to the new one. For `overlap` seconds, requests are signed with the old
     * one too.
     */
    rotate(name: string, options?: {
        overlap?: number | undefined;
    }): Promise<string>;
    remove(name: string): Promise<void>;
}
