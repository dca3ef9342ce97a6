/** Closes the notifications of this browser that have one of `ids`. It does nothing in an app or on a server. */
export declare function closeSystemNotifications(ids: string[]): Promise<void>;
