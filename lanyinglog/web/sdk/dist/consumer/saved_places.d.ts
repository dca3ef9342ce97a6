/** The places that subscriptions save with `remember`, in a storage that may be asynchronous. */
import type { PlaceStorage } from "../platform/types.js";
export declare const loadPlace: (storage: PlaceStorage, name: string) => string | Promise<string | null | undefined> | null | undefined;
/**
 * Saves `place` under `name`. It throws what a synchronous storage throws. Nobody waits for an asynchronous one, so its
 * error goes to `onFailure`.
 */
export declare function savePlace(storage: PlaceStorage, name: string, place: string, onFailure: (error: unknown) => void): void;
