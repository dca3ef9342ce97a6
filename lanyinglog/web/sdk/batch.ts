/** Encodes and decodes messages, runs and batches (docs/protocol.md, "A batch"). */
import { crc32c, join, pack, toBytes, toText, unpack, viewOf } from "./codec.js"
import { LanyingError, badRequest, checkOptions, damaged, described } from "./errors.js"
import { unlz4, unzstd } from "./decompress.js"
import { isRecord, toJson } from "./json.js"
import { toLenientText } from "./platform/platform.js"
import { subjectOf } from "./routes.js"

export const BATCH_HEAD_BYTES = 36
export const RUN_HEAD_BYTES = 20
export const RUNS_MAX = 1_024
const DECODED_BYTES_MAX = 64 << 20
const KIND_RUN = 1
const KIND_MIXED = 2
const NO_KEY = 0xffffffff
const KEYS = 1
const HEADERS = 2
const HAS_CONDITIONS = 2
/** The most headers that the Python client decodes. */
const HEADERS_MAX = 4096

const BATCH_BYTES_MAX = 1 << 20
const TEXT = "text/plain; charset=utf-8"
const JSON_TYPE = "application/json"

/** Bytes, text, or an object or array, which is stored as JSON. Text and JSON get a `content-type` header. */
export type Payload = string | Uint8Array | object
export type Headers = Record<string, string>
export interface MessageOptions {
  /** Stored with the message. A `key_shared` consumer group preserves order per key. */
  key?: string | Uint8Array | null
  headers?: Headers | null
}

export const badBatch = (message: string) => new LanyingError("bad_batch", message)

/** A message received by a subscriber. */
export class Message {
  /** The log that stores it, and in which `seq` counts. */
  log = "main"

  constructor(
    readonly seq: number,
    readonly topic: string,
    readonly key: Uint8Array | null,
    readonly headers: Headers,
    readonly payload: Uint8Array,
    private readonly _first: bigint,
    private readonly _index: number,
  ) {}

  /** Nanoseconds since the epoch, unique in the log. */
  get timestamp(): bigint {
    return this._first + BigInt(this._index)
  }
  get time(): Date {
    return new Date(Number(this.timestamp / BigInt(1e6)))
  }
  /** The payload as text. Bytes that are not UTF-8 are replaced. */
  get text(): string {
    return toLenientText(this.payload)
  }
  json(): any {
    return JSON.parse(this.text)
  }
}

/** A validated message, not yet encoded. */
export interface Draft {
  topic: string
  payload: Uint8Array
  key: Uint8Array | null
  headers: Uint8Array | null
  /** The headers that are stored if the batch has no room for the content type of text. */
  untyped?: Uint8Array | null
  /** Whether the payload is an object or an array that the client has encoded. */
  isJson?: boolean
  /** An upper bound on its encoded size. */
  bytes: number
}

const bytesOf = (value: unknown): Uint8Array => {
  if (typeof value === "string") return toBytes(value)
  if (value instanceof Uint8Array) return new Uint8Array(value) // a copy, because the caller may use its array again
  throw new TypeError(`write text, a Uint8Array, or as a payload an object or array, not ${value}`)
}

const TEXT_HEADERS = pack({ "content-type": TEXT })
const leastHeaders = ({ headers, untyped = headers }: Draft) => untyped

/** Returns `headers`, or none for null. Throws for a `Map` and the like, whose entries would be lost. */
export function checkHeaders(headers?: Headers | null): Headers {
  if (headers == null || isRecord(headers)) return headers ?? {}
  throw badRequest('headers are a plain object, such as { tenant: "acme" }')
}

/** Validates one message. Topic syntax is checked by the node. */
export function draftOf(topic: string, payload: Payload, options: MessageOptions = {}): Draft {
  const { key, headers } = checkOptions(options, "key headers")
  const isJson = Array.isArray(payload) || isRecord(payload)
  const content = bytesOf(isJson ? toJson(payload) : payload)
  const draft = { topic, payload: content, key: key == null ? null : bytesOf(key), headers: null, isJson } as Draft
  const texts = Object.entries(checkHeaders(headers)).flat()
  // Encoding replaces a lone surrogate, which could make two header names equal and the run undecodable.
  if (
    texts.length > 2 * HEADERS_MAX ||
    [topic, ...texts].some((text) => typeof text !== "string" || /[\ud800-\udfff]/u.test(text))
  )
    throw badBatch(`a topic and up to ${HEADERS_MAX} headers must be text`)
  if (texts.length) draft.headers = pack(headers)
  const hasType = texts.some((name, index) => index % 2 === 0 && /^content-type$/i.test(name))
  const type = !hasType && texts.length < 2 * HEADERS_MAX && (isJson ? JSON_TYPE : typeof payload === "string" && TEXT)
  const size = content.length + (draft.key?.length ?? 0) + toBytes(topic).length + RUN_HEAD_BYTES + 13
  if (type === TEXT) draft.untyped = draft.headers
  if (type) draft.headers = type === TEXT && !texts.length ? TEXT_HEADERS : pack({ ...headers, "content-type": type })
  draft.bytes = size + (draft.headers?.length ?? 0)
  // Checked before anything is queued, so that a list gets no hole.
  if (size + (leastHeaders(draft)?.length ?? 0) + BATCH_HEAD_BYTES > BATCH_BYTES_MAX)
    throw badBatch("a message exceeds 1 MiB")
  return draft
}

/**
 * Returns the `headers` that a row keeps with its new `value`. Text and JSON each bring their own content type, which
 * replaces that of the other.
 */
export function keptHeaders(headers: Headers, value: Payload): Headers {
  const { "content-type": type, ...others } = headers
  const isReplaced = !(value instanceof Uint8Array) && (type === TEXT || type === JSON_TYPE)
  return isReplaced ? others : headers
}

export function encodeRun(drafts: Draft[]): Uint8Array {
  const column = (name: "payload" | "key" | "headers") =>
    drafts.some((draft) => draft[name]) ? drafts.map((draft) => draft[name]) : []
  const keys = column("key")
  const maps = column("headers")
  const columns = (keys.length ? KEYS : 0) | (maps.length ? HEADERS : 0)
  const parts = [...column("payload"), ...keys, ...maps]
  const lengths = Uint32Array.from(
    parts,
    (part, index) => part?.length ?? (index < drafts.length + keys.length ? NO_KEY : 0),
  )
  const topic = toBytes(drafts[0].topic).subarray(0, 65535) // the length field's limit; the node rejects it
  const heads = [new Uint8Array(RUN_HEAD_BYTES), topic, Uint8Array.of(columns), new Uint8Array(lengths.buffer)]
  const run = join([...heads, ...parts.filter((part) => part !== null)])
  const view = viewOf(run)
  view.setUint32(0, run.length - 4, true)
  run[8] = KIND_RUN
  view.setUint16(10, topic.length, true)
  view.setUint32(12, drafts.length, true)
  view.setUint32(16, run.length - RUN_HEAD_BYTES - topic.length, true)
  view.setUint32(4, crc32c(run.subarray(8)), true)
  return run
}

/** Encodes `drafts` as runs. Adjacent messages of one topic share a run. */
export function encodeRuns(drafts: Draft[]): Uint8Array[] {
  const runs: Uint8Array[] = []
  for (let from = 0, to = 0; from < drafts.length; from = to) {
    while (to < drafts.length && drafts[to].topic === drafts[from].topic) to++
    runs.push(encodeRun(drafts.slice(from, to)))
  }
  // The content type of text is optional, so it must not be the reason that a batch is refused.
  const isTooLarge = runs.reduce((size, run) => size + run.length, BATCH_HEAD_BYTES) > BATCH_BYTES_MAX
  if (!isTooLarge || drafts.every((draft) => draft.untyped === undefined)) return runs
  return encodeRuns(drafts.map((draft) => ({ ...draft, headers: leastHeaders(draft), untyped: undefined })))
}

export function encodeBatch(
  producer: Uint8Array,
  number: number,
  runs: Uint8Array[],
  conditions?: Uint8Array,
): Uint8Array {
  const head = new Uint8Array(BATCH_HEAD_BYTES)
  const view = viewOf(head)
  head[0] = 1
  head[1] = conditions ? HAS_CONDITIONS : 0
  view.setUint16(2, runs.length, true)
  head.set(producer, 4)
  view.setBigUint64(20, BigInt(number), true)
  view.setUint32(
    28,
    runs.reduce((count, run) => count + viewOf(run).getUint32(12, true), 0),
    true,
  )
  const crc = runs.reduce((before, run) => crc32c(run.subarray(4, 8), before), crc32c(head.subarray(0, 32)))
  view.setUint32(32, conditions ? crc32c(conditions, crc) : crc, true)
  const end = conditions ? [new Uint8Array(Uint32Array.of(conditions.length).buffer), conditions] : []
  return join([head, ...runs, ...end])
}

/** Returns the topic, number of messages and decompressed body of a run of `kind`, or throws if it is damaged. */
function unwrapRun(run: Uint8Array, kind: number): [topic: string, count: number, body: Uint8Array] {
  const view = viewOf(run)
  if (view.getUint32(0, true) !== run.length - 4 || crc32c(run.subarray(8)) !== view.getUint32(4, true)) throw damaged()
  const bodyAt = RUN_HEAD_BYTES + view.getUint16(10, true)
  const size = view.getUint32(16, true)
  if (run[8] !== kind || size > DECODED_BYTES_MAX) throw damaged()
  const body = [(plain: Uint8Array) => plain, unzstd, unlz4][run[9]](run.subarray(bodyAt), size)
  if (body.length !== size) throw damaged()
  return [toText(run.subarray(RUN_HEAD_BYTES, bodyAt)), view.getUint32(12, true), body]
}

/** Decodes a run, or throws if it is damaged. Message i has seq `firstSeq + i` and time `timestamp + i`. */
export function decodeRun(run: Uint8Array, firstSeq: number, timestamp: bigint): Message[] {
  const [topic, count, body] = unwrapRun(run, KIND_RUN)
  const columns = body[0]
  const sets = [1, 2, 2, 3][columns]
  let at = 1 + 4 * count * sets
  const lengths = new Uint32Array(body.slice(1, at).buffer)
  const cut = (set: number) =>
    Array.from(lengths.subarray(set * count, (set + 1) * count), (length) =>
      length === NO_KEY ? null : body.slice(at, (at += length)),
    )
  const payloads = cut(0)
  const keys = columns & KEYS ? cut(1) : []
  const maps = columns & HEADERS ? cut(sets - 1) : []
  if (at !== body.length) throw damaged()
  return payloads.map((payload, index) => {
    const headers = maps[index]?.length ? storedHeaders(maps[index]!) : {}
    return new Message(firstSeq + index, topic, keys[index] ?? null, headers, payload!, timestamp, index)
  })
}

export const isMixed = (run: Uint8Array) => run[8] === KIND_MIXED

/** Decodes a mixed run (`format/mixed_run.py`) whose messages have `seqs`, or throws if it is damaged. */
export function decodeMixed(run: Uint8Array, seqs: number[]): Message[] {
  const [runTopic, count, body] = unwrapRun(run, KIND_MIXED)
  let at = 24 * count
  if (runTopic || count !== seqs.length || at > body.length) throw damaged()
  const view = viewOf(body)
  const cut = (length: number) => body.slice(at, (at += length))
  const messages = seqs.map((seq, index) => {
    const lengthOf = (value: number) => view.getUint32(8 * count + 16 * index + 4 * value, true)
    const topic = toText(cut(lengthOf(0)))
    const payload = cut(lengthOf(1))
    const key = lengthOf(2) === NO_KEY ? null : cut(lengthOf(2))
    const headers = lengthOf(3) ? storedHeaders(cut(lengthOf(3))) : {}
    if (!topic) throw damaged()
    return new Message(seq, topic, key, headers, payload, view.getBigUint64(8 * index, true), 0)
  })
  if (at !== body.length) throw damaged()
  return messages
}

/**
 * Decodes the headers of a stored message. Any that are no map of text count as none, or one message would hide all
 * that follow it.
 */
function storedHeaders(packed: Uint8Array): Headers {
  try {
    const found = unpack(packed) as Headers
    const isMap = Object.getPrototypeOf(found) === Object.prototype
    return isMap && Object.values(found).every((value) => typeof value === "string") ? found : {}
  } catch {
    return {}
  }
}

/**
 * Returns `filter` unless it has a wildcard of MQTT, with which a reader would wait for ever, or is too long. A node
 * would close the connection for that, and a page would retry forever.
 */
export function checkFilter(filter: string): string {
  if (typeof filter !== "string") throw badRequest(`a filter is text, not ${described(filter)}`)
  if (/(^|[./])[#+]($|[./])/.test(filter))
    throw new LanyingError("bad_topic", `${filter} has a wildcard of MQTT, whose a/+/# is a.*.> here: write * or >`)
  const subject = subjectOf(filter) // the longest topic has deletions too
  const { length } = toBytes(subject)
  if (length <= 255) return filter
  const plain = toBytes(subject.replace(/%[0-9A-F]{2}/g, "%")).length
  const note = `. It has ${plain} without the escapes in names of users and rooms: shorten those names`
  throw new LanyingError("bad_topic", `filter has ${length} bytes; 1 to 255 are allowed${plain > 255 ? "" : note}`)
}

/**
 * Escapes `name`, such as a user name, as one topic token: `anna.b*` becomes `anna%2Eb%2A`. This is the value of
 * `{sub}` in a key's filters. Different names give different tokens.
 */
export function topicToken(name: string): string {
  if (!name) throw new LanyingError("bad_topic", "the user name is empty")
  return encodeURIComponent(name).replace(
    /[^\w%-]/g,
    (character) => "%" + character.charCodeAt(0).toString(16).toUpperCase(),
  )
}
