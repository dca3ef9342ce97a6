import { toBytes, toText } from "./platform/platform.js";
export type Value = null | boolean | number | bigint | string | Uint8Array | Value[] | Fields;
export interface Fields {
    [name: string]: Value;
}
export { toBytes, toText };
/** Returns the last item of `list`. Some apps' engines lack `at`. */
export declare const lastOf: <T>(list: ArrayLike<T>) => T | undefined;
export declare const viewOf: (data: Uint8Array) => DataView<ArrayBufferLike>;
export declare function join(parts: Uint8Array[]): Uint8Array;
/** The CRC32C of `data`, continuing from the CRC `before`. */
export declare function crc32c(data: Uint8Array, before?: number): number;
/** Encodes msgpack. Lengths and numbers that exceed the one-byte form use the widest form. */
export declare function pack(value: unknown): Uint8Array;
export declare function unpack(data: Uint8Array): Value;
export declare const HEAD_BYTES = 16;
export declare const FRAME_BYTES_MAX = 1114127;
export interface Frame {
    kind: number;
    request: number;
    header: Fields;
    body: Uint8Array;
}
export declare function encodeFrame(kind: number, request: number, header: object, body?: Uint8Array[]): Uint8Array;
/** Decodes frames from a stream cut at any point. It buffers at most one frame and one read. */
export declare class FrameReader {
    private _chunks;
    private _size;
    private _needed;
    get isInsideFrame(): boolean;
    read(data: Uint8Array): Generator<Frame>;
}
