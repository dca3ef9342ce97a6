/** Request and reply, with the headers and rules of `client/request_reply.py`. */
import type { Draft, Headers, Message, MessageOptions, Payload } from "./batch.js";
import type { Logs } from "./logs.js";
import type { Ack } from "./producer/publisher.js";
export interface RequestOptions extends MessageOptions {
    /** The topic on which the reply comes. The responder must allow one that is not below `_reply`. */
    replyTopic?: string;
    /** Seconds for the whole exchange. */
    timeout?: number;
}
export interface ReplyOptions {
    headers?: Headers | null;
    /** A filter of further topics to reply on, beside those below `_reply`. `>` matches no reserved topic. */
    allow?: string;
}
/** Builds the reply to `request`. The requester chooses its topic, and it is published with the responder's rights. */
export declare function replyDraft(request: Pick<Message, "headers">, payload: Payload, options?: ReplyOptions): Draft;
/** Sends a client's requests. The subscription of a reply topic stays open after its first request. */
export declare class Requester {
    private readonly _logs;
    private readonly _publish;
    private _own;
    private readonly _topics;
    constructor(_logs: Logs, _publish: (drafts: Draft[], options: {
        timeout: number;
    }) => Promise<Ack[]>);
    request(topic: string, payload: Payload, options: RequestOptions, timeout: number): Promise<Message>;
    private _listen;
    private _receive;
}
