/**
 * The entry of `lanyinglog-push.js`, which `client.push` loads on first use. Its imports of `errors.js` come from
 * `lanyinglog.js`, so they are limited to what `client.ts` exports.
 */
export { Http } from "./http.js";
export { followInbox, listInbox } from "./inbox.js";
export { disable, enable } from "./subscription.js";
