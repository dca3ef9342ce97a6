export declare function digest(data: Uint8Array): Uint8Array;
