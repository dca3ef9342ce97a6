/**
 * Escapes a user's name as one token of a topic. It copies the client's `topicToken`, which the stores can't import
 * without the client's platform.
 */
export declare function escapeUser(user: string): string;
/** The part of a room's `filter` that precedes the author. */
export declare function roomOfFilter(filter: string): string;
/**
 * Returns the user that the last token of `topic` names. Only the topic proves who wrote a message: a member can put
 * anything into a payload or a header.
 */
export declare function authorOfTopic(topic: string): string;
