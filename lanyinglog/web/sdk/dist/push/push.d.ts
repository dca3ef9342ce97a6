import type { InboxEntry, InboxOptions, ListedEntry, NotificationsOptions } from "./inbox.js";
import type { DisableOptions, EnableOptions } from "./subscription.js";
export interface Preferences {
    /** Categories that wake no device. */
    off: string[];
    /** From and until when notifications with a category are held, such as `["23:00", "07:00"]`. */
    quiet: [from: string, until: string] | null;
    /** Whether delivery may learn from the user's visits. */
    personalise: boolean;
    /** For each category, whether the user has given or withdrawn consent. `prefer` merges it by category. */
    consent: Record<string, boolean | null>;
    /** An IANA time zone, without which `quiet` is refused. `enable` sets that of the browser. */
    zone: string | null;
    /** The language of templates, in place of each device's own. It is absent until it is set, and null removes it. */
    language?: string | null;
}
export interface Device {
    id: string;
    provider: string;
    /** When it was registered, and when it was last seen, in seconds since the epoch. */
    registered: number;
    seen: number;
    /** Why nothing is sent to it until it registers again. */
    suspended: string | null;
    language?: string;
}
export interface ImportedDevice {
    user: string;
    provider: string;
    /** The provider's token, or a browser's subscription. */
    token: string | {
        endpoint: string;
        keys: Record<string, string>;
    };
    zone?: string;
    language?: string;
}
export interface DeviceOptions {
    /** The device's secret, which `register` has returned. It is sent in place of the client's token. */
    secret?: string;
    timeout?: number;
}
export declare class Push {
    private readonly _context;
    private _http;
    /**
     * Loads the push code, and returns it with its HTTP client. Only an inbox passes a `timeout` to retry the download. A
     * call would take its token afterwards, and might act for the next user.
     */
    private _load;
    /**
     * Asks the user for permission, installs the service worker, and registers this browser, its time zone and language.
     * Returns the device's id. Call it from a click at first, and on each later visit, because subscriptions expire.
     */
    enable(options?: EnableOptions): Promise<string>;
    /** Unsubscribes this browser and removes its registration. Call it when the user signs out, with the `provider` of `enable`. */
    disable(options?: DisableOptions): Promise<void>;
    /**
     * Registers this phone with the `token` that its `provider` has given it. Call it at each start and sign-in, and when
     * that token changes. The `secret` lets the app report and sign out after the user's session has ended. Unless
     * `applied`, no pusher has stored it yet. Until one has, sign out with the user's token.
     */
    register(provider: string, token: string, options?: {
        zone?: string;
        language?: string;
        timeout?: number;
    }): Promise<{
        device: string;
        secret: string;
        applied: boolean;
        warnings?: string[];
    }>;
    /** Reports what became of the notification `id`. `action` is the id of the button that opened it. */
    report(id: string, status: "delivered" | "confirmed" | "opened", options?: DeviceOptions & {
        action?: string;
    }): Promise<void>;
    /** Removes `device`, if it is still the user's. Call it when the user signs out. */
    unregister(device: string, options?: DeviceOptions): Promise<void>;
    /** Changes the given preferences, and leaves the others. */
    prefer(changes: Partial<Preferences>): Promise<void>;
    preferences(): Promise<Preferences>;
    devices(): Promise<Device[]>;
    /** For administrators: brings up to 1,000 devices from another system. Known ones stay, unless `overwrite`. */
    importDevices(devices: ImportedDevice[], options?: {
        overwrite?: boolean;
    }): Promise<{
        imported: number;
        known: number;
    }>;
    /** The decisions about notification `id`, and what became of it. */
    why(id: string): Promise<{
        summary: string;
        steps: {
            at: number;
            status: string;
            reason: string | null;
        }[];
    }>;
    /** The entries of the inbox, newest first, including those that are read. It marks none as read. */
    notifications(options?: NotificationsOptions): Promise<ListedEntry[]>;
    /** The number of unread entries in the inbox. That is the badge `"unread"`. */
    countUnread(): Promise<number>;
    /** The ids of the unread entries. One that `inbox` has yielded is missing once it is read, replaced or cancelled. */
    unreadIds(): Promise<string[]>;
    /** Marks the whole inbox as read. With `through`, the id of the newest entry that was shown, newer ones stay. */
    markAllRead(through?: string): Promise<void>;
    /** Yields what is unread, oldest first, and then what arrives, until the loop is left, or it or the client is closed. */
    inbox(options?: InboxOptions): AsyncGenerator<InboxEntry, void, undefined> & {
        close(): void;
    };
    private _followInbox;
}
