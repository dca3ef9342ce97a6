export declare const MAIN = "main";
/** Begins the topics of deletions, and the filters for them. */
export declare const DELETED_PREFIX = "$sys.deleted.";
export declare const isDeletion: (name: string) => boolean;
/** The topic or filter whose log has `name`. For deletions it is that of the deleted messages, and otherwise `name`. */
export declare function subjectOf(name: string): string;
/** A log other than `main`. Part `i` of a log in several parts is a log of its own, named `NAME.i`. */
export interface LogInfo {
    name: string;
    /** Tells apart logs of the same name: one that is removed and created again has another id. */
    id: string;
    filters: string[];
    part: number;
    parts: number;
    /** The log's client address on each of its nodes. Absent at an edge, and for a token without the right to watch. */
    clients?: Record<string, string>;
}
export declare const isDead: (filter: string) => boolean;
/** Those of `filters` that have topics which match no filter of `by`. Only a filter for deletions matches any. */
export declare function uncovered(filters: string[], by: string[]): string[];
export declare class Routes {
    readonly logs: LogInfo[];
    readonly version: number;
    /** All logs, `main` first. */
    readonly names: string[];
    private readonly _patterns;
    constructor(logs?: LogInfo[], version?: number);
    get(name: string): LogInfo | undefined;
    /** The log that stores `topic`. */
    logOf(topic: string): string;
    /** The one log of all `messages`. Throws `bad_request` with both names if they are in two. */
    _logOfBatch(messages: {
        topic: string;
    }[]): string;
    /** The logs that can have a topic which matches one of `filters`, in the order of `names`. */
    logsOf(filters: string[]): string[];
}
