/** The ways in which a node can fail a client. Later releases may add kinds. */
export type FailureKind = "unreachable" | "timeout" | "silent" | "closed" | "no_welcome" | "not_leader" | "no_leader" | "unauthorized" | "no_token" | "refused";
export interface NodeFailure {
    readonly address: string;
    readonly kind: FailureKind;
    readonly text: string;
}
export declare const newFailure: (address: string, kind: FailureKind, text: string) => NodeFailure;
/** The kind of an error that a node has sent, or that the client has found in its answer. */
export declare function kindOf(error: unknown): FailureKind;
export declare const failureOf: (address: string, error: unknown) => NodeFailure;
