/** The message that sends a notification. It follows format/notifications.py, and a test compares the two. */
import { type MessageOptions, type Payload } from "../batch.js";
import type { Ack } from "../producer/publisher.js";
/** A button of a notification. */
export interface Action {
    id: string;
    title: string;
    url?: string;
}
/** The options for templates, images, buttons and the like (docs/rich-notifications.md). */
export interface RichOptions {
    /** Instead of title and body: the name of a template, and the values of its placeholders. */
    template?: string;
    args?: Record<string, string | number>;
    /** The number on the app's icon. */
    badge?: number | "unread";
    image?: string;
    /** The name of a sound file in the app. */
    sound?: string;
    actions?: Action[];
    /** Shows nothing: the app gets `data` in the background. */
    silent?: boolean;
    /** By the name or kind of a provider, JSON that is merged into its request. */
    overrides?: Record<string, Record<string, unknown>>;
    /** The names of the providers whose devices are woken. The default is all. */
    providers?: string[];
}
export interface NotifyOptions extends RichOptions {
    body?: string;
    /** The page or deep link that a click opens. */
    url?: string;
    /** A JSON object for the application. */
    data?: Record<string, unknown>;
    /** Selects the rules for consent, quiet hours and caps. */
    category?: string;
    /** A key by which a newer notification that has the same replaces this one. */
    collapse?: string;
    /** Seconds after which no device is woken any more. The default is a day. */
    ttl?: number;
    /** Seconds that the user has to confirm it in an open app, before devices are woken. The default is 10. */
    wakeAfter?: number;
}
/**
 * The message that notifies `user`, for `publishBatch` or, spread, for a transaction's `publish`. With `template` or
 * `silent`, the options take the place of the title.
 */
export declare function notification(user: string, titleOrOptions: string | NotifyOptions, given?: NotifyOptions): [topic: string, payload: Payload, options?: MessageOptions];
/** The message that takes the notification `id` back from `user`. It is used like the result of `notification`. */
export declare function withdrawal(user: string, id: string): [topic: string, payload: Payload, options?: MessageOptions];
export declare const notificationId: (ack: Ack) => string;
