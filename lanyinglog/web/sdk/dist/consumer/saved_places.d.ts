import type { Servers } from "../network/discovery.js";
import type { PlaceStorage } from "../platform/types.js";
/**
 * The name under which the current user's position in `filters` is saved. Another user, or other filters, may have
 * unread messages before that position. It keeps a connection open until the subscription is `ready`.
 */
export declare function fullName(servers: Servers, name: string, filters: string[], timeout: number, wanted: () => boolean, ready: () => Promise<void>): Promise<string>;
/** The place that is saved under `name`. Without one, it takes over that of `bareName`, which 0.11.1 has saved. */
export declare function loadPlace(storage: PlaceStorage, name: string, bareName: string): Promise<string | undefined>;
/**
 * Saves `place` under `name`. It throws what a synchronous storage throws. Nobody waits for an asynchronous one, so its
 * error goes to `onFailure`.
 */
export declare function savePlace(storage: PlaceStorage, name: string, place: string, onFailure: (error: unknown) => void): void;
