interface Connection {
    readonly _isOpen: boolean;
    readonly welcome?: object;
    /** Whether closing the connection would cost its users no more than a reconnect. Absent until it is in use. */
    isIdle?: () => boolean;
    isDraining?: boolean;
    readonly _isSilent: boolean;
    _closeSilent(): void;
    close(): void;
}
export interface SocketSlot {
    conn?: Connection;
    isHeld?: boolean;
    /** When a waiter first found the connection in use. */
    wantedAt?: number;
}
/** Waits for the right to open a socket, which must be freed. Throws if `wanted` turns false first. */
export declare function takeSlot(wanted: () => boolean): Promise<SocketSlot>;
export declare function freeSlot(slot: SocketSlot): void;
/** Reserves `conn` until it closes, for a subscription or a worker. Throws `too_many_sockets`. */
export declare function hold(conn: Connection): void;
export {};
