/**
 * Subscriptions: merge a `LogSubscription` for each log that can have topics of the filters.
 *
 * The logs take turns, and one that is down holds up no other. A log that is created while the subscription runs is read
 * from its first message. One that is removed is reported once, and the next loop continues without it.
 */
import { type Message } from "../batch.js";
import { type StartOption } from "./cursor.js";
import type { PlaceStorage } from "../platform/types.js";
export interface SubscribeOptions {
    /** Where to begin. `first` is the oldest message there is, `new` the next one that is published. */
    start?: StartOption;
    /** The last seq to return, or `last` for the newest message when the subscription opens. */
    until?: number | "last" | Date;
    /** Leaves out the messages that a retention rule has expired, instead of throwing `trimmed`. */
    skipExpired?: boolean;
    /** Saves the position under this name, for these filters and this user. After a reload it overrides `start`. */
    remember?: string;
    /** Where `remember` saves it, if not in the client's storage. */
    storage?: PlaceStorage;
    /** Seconds without a usable node after which reading fails. In a browser the default is no limit. */
    timeout?: number;
}
/** A stream of messages without gaps or duplicates, ordered within each log. Use `for await`; leaving the loop closes it. */
export declare class Subscription implements AsyncIterableIterator<Message> {
    private readonly _logs;
    private readonly _options;
    /** The only log to read. */
    private readonly _only?;
    private readonly _filters;
    private _start;
    /** Resolves when the saved place is loaded. */
    private _loading;
    /** The name under which the place is saved, from then on. */
    private _savedAs;
    private _saved;
    /** The error of an asynchronous storage, which the next read throws. */
    private _saveFailure;
    private readonly _newStart;
    private readonly _timeout;
    /** If `start` is a place, its part for each log. */
    private _places;
    /** The reader of each log. The log whose turn it is comes first. */
    private readonly _sources;
    private _current;
    /** Whether the logs that `start` names are known to exist or not. */
    private _isPlanned;
    private _hasBegun;
    /** Why the options do not fit the logs. */
    private _misfit;
    /** Removed logs that the program has not been told of. */
    private readonly _removed;
    private _wakeReader;
    private _closed;
    /** Whether a caller is waiting for a batch. A second one would take messages from it. */
    private _isRead;
    private readonly _follow;
    private _beginAt;
    private _load;
    private get _named();
    private _enter;
    private _plan;
    /** Opens and closes sources, so that they are those of the filters' logs. */
    private _followRoutes;
    private _add;
    private _onMove;
    private _prepare;
    /** Resolves when the start position is fixed in every log. Every message that any client publishes after that is received. */
    ready(): Promise<void>;
    /** The seq to resume from, if the subscription has one log. All matching messages below it have been returned. */
    get nextSeq(): number;
    /** The seq up to which it has read its log: what a condition on its filters takes. */
    get lastSeq(): number;
    /**
     * Where to resume, such as `16@3f2a91c0`, or `main:16@3f2a91c0,quotes:7@91aa02bc` for several logs. Used as `start`, it
     * detects a restore from backup.
     */
    get place(): string;
    private get _place();
    private _save;
    private _onSaveFailure;
    [Symbol.asyncIterator](): this;
    next(): Promise<IteratorResult<Message, undefined>>;
    return(): Promise<IteratorResult<Message, undefined>>;
    /** Yields the messages in lists of up to a few thousand, each of one log, which is several times faster. */
    batches(): AsyncGenerator<Message[], void, undefined>;
    /** Makes the next log that has messages the current one, or closes the subscription at the end of all logs. */
    private _advance;
    private _fillOthers;
    private _leave;
    /** Ends the subscription. `place` remains valid. */
    close(): void;
}
