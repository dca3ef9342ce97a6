/** The message that deletes an earlier message. It follows format/deletions.py, which explains it. */
import { type Draft } from "./batch.js";
/** Validates the deletion of the message `seq` of `topic`. Topic syntax is checked by the node. */
export declare function deletionDraft(topic: string, seq: number): Draft;
