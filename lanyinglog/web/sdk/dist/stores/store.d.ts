/** What all stores share: they work only while they have listeners, and make one snapshot of many changes. */
import { Scope } from "./scope.js";
export interface Store<Snapshot> {
    /** Calls `listener` after each new snapshot. Returns a function that removes it. */
    subscribe(listener: () => void): () => void;
    /**
     * Returns the present snapshot, which is the same object until something changes. A new one keeps the parts that have
     * not changed.
     */
    getSnapshot(): Snapshot;
    /** The snapshot before anything is loaded, which a server and the hydrating page agree on. */
    getServerSnapshot(): Snapshot;
}
/** A store that loads nothing, for `null` in place of a filter or a table. */
export declare function constantStore<Snapshot>(snapshot: Snapshot): Store<Snapshot>;
export declare abstract class LazyStore<Snapshot> implements Store<Snapshot> {
    onStop: () => void;
    /** The lifetime of the store's work. It exists only while the store works. */
    protected _scope: Scope | undefined;
    private readonly _listeners;
    private _initial;
    private _snapshot;
    private _timer;
    /** Begins the work. When `scope` ends, the store must forget what it has loaded. */
    protected abstract _start(scope: Scope): void;
    protected abstract _makeSnapshot(): Snapshot;
    readonly getServerSnapshot: () => Snapshot;
    readonly getSnapshot: () => Snapshot;
    readonly subscribe: (listener: () => void) => (() => void);
    private _stopIfUnused;
    protected _notifySoon(): void;
    protected _notify(): void;
}
