/** The message that sends a notification. It follows format/notifications.py, and a test compares the two. */
import { type MessageOptions, type Payload, topicToken } from "../batch.js"
import { toBytes } from "../codec.js"
import { badRequest, checkOptions, described } from "../errors.js"
import { toJson } from "../json.js"
import { PRINTABLE, WORD } from "../platform/platform.js"
import type { Ack } from "../producer/publisher.js"

/** A button of a notification. */
export interface Action {
  id: string
  title: string
  url?: string
}
/** The options for templates, images, buttons and the like (docs/rich-notifications.md). */
export interface RichOptions {
  /** Instead of title and body: the name of a template, and the values of its placeholders. */
  template?: string
  args?: Record<string, string | number>
  /** The number on the app's icon. */
  badge?: number | "unread"
  image?: string
  /** The name of a sound file in the app. */
  sound?: string
  actions?: Action[]
  /** Shows nothing: the app gets `data` in the background. */
  silent?: boolean
  /** By the name or kind of a provider, JSON that is merged into its request. */
  overrides?: Record<string, Record<string, unknown>>
  /** The names of the providers whose devices are woken. The default is all. */
  providers?: string[]
}
export interface NotifyOptions extends RichOptions {
  body?: string
  /** The page or deep link that a click opens. */
  url?: string
  /** A JSON object for the application. */
  data?: Record<string, unknown>
  /** Selects the rules for consent, quiet hours and caps. */
  category?: string
  /** A key by which a newer notification that has the same replaces this one. */
  collapse?: string
  /** Seconds after which no device is woken any more. The default is a day. */
  ttl?: number
  /** Seconds that the user has to confirm it in an open app, before devices are woken. The default is 10. */
  wakeAfter?: number
}

const isText = (value: unknown, pattern: RegExp, bytesMax = Infinity) =>
  typeof value === "string" &&
  pattern.test(value) &&
  !/[\ud800-\udfff]/u.test(value) &&
  toBytes(value).length <= bytesMax

const isUser = (user: string) => isText(user, /./s, 255) && topicToken(user).length <= 320
const isName = (value: unknown) => isText(value, /^[\w-]{1,64}$/)
const isProvider = (value: unknown) => isText(value, /^[a-z][a-z\d_-]{0,31}$/)
const isUrl = (value: unknown) => isText(value, /^(?!(javascript|data|vbscript):)[^ \0-\x1f\x7f-\x9f]+$/iu)
const isPrintable = (value: unknown, bytesMax?: number) => isText(value, PRINTABLE, bytesMax)
const isObject = (value: unknown) => JSON.stringify(value)?.[0] === "{"
const isMap = (value: unknown, isEntry: (name: string, entry: unknown) => boolean) =>
  isObject(value) && Object.entries(value!).every(([name, entry]) => isEntry(name, entry))
const isArgument = (name: string, value: unknown) => WORD.test(name) && (isText(value, /^/) || Number.isFinite(value))
const isAction = ({ id, title, url = "/", ...more }: Action) =>
  isName(id) && isText(title, /\S/) && isUrl(url) && !Object.keys(more).length
const areActions = (all: Action[]) =>
  Array.isArray(all) &&
  all.length <= 3 &&
  all.every((action, at) => action && isAction(action) && all.findIndex(({ id }) => id === action.id) === at)

/** @internal */
export const NOTIFY_OPTIONS =
  "body url data category collapse ttl wakeAfter template args badge image sound actions silent overrides providers"

/**
 * The message that notifies `user`, for `publishBatch` or, spread, for a transaction's `publish`. With `template` or
 * `silent`, the options take the place of the title.
 */
export function notification(
  user: string,
  titleOrOptions: string | NotifyOptions,
  given: NotifyOptions = {},
): [topic: string, payload: Payload, options?: MessageOptions] {
  const [title, options] = isObject(titleOrOptions) ? ["", titleOrOptions as NotifyOptions] : [titleOrOptions, given]
  if (options !== given) checkOptions(given)
  checkOptions(options, NOTIFY_OPTIONS)
  const { wakeAfter, silent, ...more } = options
  const { body, url, data, category, collapse, ttl, template, args, badge, image, sound, actions, providers } = more
  // A false `silent` is left out, so that equal notifications have equal payloads.
  const fields = { title: title || undefined, ...more, wake_after: wakeAfter, silent: silent || undefined }
  const shown = [body || null, url, template, badge, image, sound, actions, wakeAfter]
  const rules: [name: string, isValid: boolean][] = [
    ["user", isUser(user)],
    ["title", silent || template != null ? !title : isText(title, /\S/)],
    ["body", body == null || (template == null && isText(body, /^/))],
    ["url", isUrl(url ?? "/")],
    ["data", isObject(data ?? {})],
    ["template", isName(template ?? "-")],
    ["args", args == null || (template != null && isMap(args, isArgument))],
    ["badge", badge == null || badge === "unread" || (badge === (badge | 0) && badge >= 0)],
    ["image", image == null || (isUrl(image) && /^https?:\/\/[^/]/i.test(image))],
    ["sound", isPrintable(sound ?? "-")],
    ["actions", areActions(actions ?? [])],
    ["silent", (silent ?? false) === false || (silent === true && shown.every((field) => field == null))],
    ["overrides", isMap(more.overrides ?? {}, (name, patch) => isProvider(name) && isObject(patch))],
    ["providers", providers == null || (Array.isArray(providers) && !!providers[0] && providers.every(isProvider))],
    ["category", isName(category ?? "-") || (isPrintable(category, 45) && isText(category, /^([\w-]|[^\0-~])+$/))],
    ["collapse", isPrintable(collapse ?? "-", 64)],
    ["ttl", ttl == null || (ttl === +ttl && ttl >= 1 && ttl <= 28 * 86400)],
    ["wakeAfter", wakeAfter == null || (wakeAfter === +wakeAfter && wakeAfter >= 0 && wakeAfter < (ttl ?? 86400))],
    ["size (3072 bytes at most)", toBytes(JSON.stringify(fields)).length <= 3072],
  ]
  for (const [name, isValid] of rules)
    if (!isValid) throw badRequest(`invalid ${name} of a notification: see docs/notifications.md`)
  if (silent && collapse != null)
    throw badRequest(
      "a silent notification replaces nothing, so it can't have a collapse key: to take a notification back, use withdraw",
    )
  // Stored messages have the title in this form. `publishOnce` hashes the payload, so with another form a retry across
  // an upgrade would notify twice.
  const isNew = title && [badge, image, sound, actions, more.overrides, providers].some((field) => field != null)
  const guarded = isNew && { title: { needs: "a newer pusher", text: title } }
  return ["$push.notify", toBytes(toJson({ user, ...fields, ...guarded })), { key: topicToken(user) }]
}

/** The message that takes the notification `id` back from `user`. It is used like the result of `notification`. */
export function withdrawal(user: string, id: string): [topic: string, payload: Payload, options?: MessageOptions] {
  checkOptions(arguments[2])
  if (!isUser(user)) throw badRequest("invalid user of a notification: see docs/notifications.md")
  if (!isText(id, /^[\da-f]{16}$/))
    throw badRequest(`a notification's id has 16 hexadecimal digits in lower case, unlike ${described(id)}`)
  return ["$push.notify", toBytes(toJson({ user, withdraw: id })), { key: topicToken(user) }]
}

export const notificationId = (ack: Ack) => ack.timestamp.toString(16).padStart(16, "0")
