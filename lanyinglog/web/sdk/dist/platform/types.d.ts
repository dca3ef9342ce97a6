/** What the shared code and a platform know of each other. It uses no type of the DOM or of Node.js. */
/** Options for `node:tls`: the CA, and the client's certificate and key. */
export interface TlsOptions {
    ca?: string | Uint8Array;
    cert?: string | Uint8Array;
    key?: string | Uint8Array;
}
/** A WebSocket or a TCP socket. */
export interface Transport {
    send(data: Uint8Array): void;
    close(): void;
    /** Bytes queued and not yet sent. Apps can't tell. */
    readonly bufferedAmount?: number;
    /** In apps: resolves when the platform no longer counts the socket. */
    readonly freed?: Promise<void>;
}
export interface SocketListener {
    greet(): void;
    receive(data: Uint8Array): void;
    lose(why?: string): void;
}
/** The part of `AbortSignal` that every platform has. */
export interface Signal {
    readonly aborted: boolean;
    addEventListener(event: "abort", listener: () => void): void;
    removeEventListener(event: "abort", listener: () => void): void;
}
export interface Canceller {
    readonly signal: Signal;
    abort(): void;
}
export type Method = "GET" | "POST" | "PUT" | "DELETE";
export interface HttpRequest {
    method: string;
    headers: Record<string, string>;
    body?: string;
    signal: Signal;
}
export interface HttpResponse {
    readonly url: string;
    readonly status: number;
    json(): Promise<any>;
}
/** Where `remember` saves positions, such as `localStorage` or React Native's `AsyncStorage`. */
export interface PlaceStorage {
    getItem(key: string): string | null | undefined | Promise<string | null | undefined>;
    setItem(key: string, value: string): unknown;
}
type OnFailure = (failure: {
    errMsg?: string;
}) => void;
export interface SocketTask {
    send(options: {
        data: ArrayBuffer;
        fail: OnFailure;
    }): void;
    close(options: {
        code: number;
        fail: OnFailure;
    }): void;
    onOpen(listener: () => void): void;
    onMessage(listener: (message: {
        data: string | ArrayBuffer;
    }) => void): void;
    onError(listener: OnFailure): void;
    onClose(listener: (event: {
        reason?: string;
    }) => void): void;
}
/** What the client uses of `wx` or `uni`. */
export interface MiniProgram {
    connectSocket(options: {
        url: string;
        protocols: string[];
        timeout: number;
        fail: OnFailure;
    }): SocketTask;
    request(options: {
        url: string;
        method: Method;
        header: Record<string, string>;
        data?: string;
        dataType: string;
        timeout: number;
        success(response: {
            statusCode: number;
            data: unknown;
        }): void;
        fail: OnFailure;
    }): {
        abort(): void;
    };
    getStorageSync(key: string): any;
    setStorageSync(key: string, value: string): void;
    onAppShow?(listener: () => void): void;
    onNetworkStatusChange?(listener: (status: {
        isConnected: boolean;
    }) => void): void;
}
export {};
