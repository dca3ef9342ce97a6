/** Gives the components below it the session of one user. */
import { type ReactElement, type ReactNode } from "react";
import { type Session, type SessionOptions } from "../stores/index.js";
export interface LanyingProviderProps extends SessionOptions {
    children?: ReactNode;
}
export declare const SessionContext: import("react").Context<Session | null>;
/**
 * Gives its children the session of one user. A change of `user` or `servers` mounts them anew, so that not even their
 * own state reaches the next user.
 */
export declare function LanyingProvider(props: LanyingProviderProps): ReactElement;
