/** The message that sends a notification. It follows format/notifications.py, and a test compares the two. */
import { type MessageOptions, type Payload } from "./batch.js";
import type { Ack } from "./publisher.js";
export interface NotifyOptions {
    body?: string;
    /** The page or deep link that a click opens. */
    url?: string;
    /** A JSON object for the application. */
    data?: Record<string, unknown>;
    /** Selects the rules for consent, quiet hours and caps. */
    category?: string;
    /** A newer notification with the same key replaces this one. */
    collapse?: string;
    /** Seconds after which no device is woken any more. The default is a day. */
    ttl?: number;
    /** Seconds that the user has to confirm it in an open app, before devices are woken. The default is 10. */
    wakeAfter?: number;
}
/** The message that notifies `user`, for `publishBatch` or, spread, for a transaction's `publish`. */
export declare function notification(user: string, title: string, options?: NotifyOptions): [topic: string, payload: Payload, options?: MessageOptions];
export declare const notificationId: (ack: Ack) => string;
