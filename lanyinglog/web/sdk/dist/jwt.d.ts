/** Reads the claims of a JSON Web Token, without checking them. */
/** The `sub` that a JSON Web Token claims, if it is one. The nodes check its signature. */
export declare function userOfToken(token: string): unknown;
