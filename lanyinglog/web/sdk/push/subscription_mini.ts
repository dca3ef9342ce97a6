/** In place of `push/subscription.ts`: an app has no Web Push, so both calls throw. */
import { askToNotify } from "../platform/platform.js"

export type EnableOptions = object
export type DisableOptions = object
export const enable = (_http: unknown, _options: object) => askToNotify()
export const disable = enable
