/** Keeps the identity of what has not changed in a snapshot, because frameworks render and run effects by identity. */
/** Returns `before` if `after` equals it, and otherwise `after` with the equal parts of `before`. */
export declare function keepUnchanged<Snapshot>(before: Snapshot, after: Snapshot): Snapshot;
