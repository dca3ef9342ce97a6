/** Owns a session's client, lets only its user's tokens reach that client, and shows its state. */
import type { Client, StateName } from "../client.js";
import { type StoreError } from "./errors.js";
import type { Scope } from "./scope.js";
import { LazyStore } from "./store.js";
/** Returns the user's token, or null if the user is signed out. It throws if it can't tell. */
export type TokenSource = () => string | null | Promise<string | null>;
export interface ConnectionSnapshot {
    /** The name of `client.state`. It is also `unauthorized` while the token function has no token of this user. */
    readonly state: StateName;
    /** The last failure of the token function, or of an attempt to connect. A lost connection changes only `state`. */
    readonly error: StoreError | null;
    /** The session's client, for all other calls. It is null at first, and on a server. */
    readonly client: Client | null;
}
export declare class ConnectionStore extends LazyStore<ConnectionSnapshot> {
    private readonly _user;
    private readonly _token;
    private readonly _connect;
    private readonly _onClient;
    /** Resolves to the client. Only listeners may use it, because the client closes after the last one. */
    connecting: Promise<Client>;
    private _client;
    private _connectError;
    private _failedAttempt;
    private _tokenError;
    private _signedOut;
    constructor(_user: string, _token: TokenSource, _connect: (token: () => Promise<string>) => Promise<Client>, _onClient: (client: Client, scope: Scope) => void);
    protected _start(scope: Scope): void;
    private _adopt;
    /**
     * Calls the token function, and throws unless it returns a token of this user. To the client, such an error is an
     * outage: it keeps its calls, and asks again later.
     */
    private _fetchToken;
    private _failureOf;
    protected _makeSnapshot(): ConnectionSnapshot;
}
