/** Publishes a batch whose producer id is derived from its name and content, so that the log detects a repetition. */
import { type Draft, badBatch, encodeBatch, encodeRuns } from "../batch.js"
import { type Frame, join, pack, toBytes, toText, unpack, lastOf } from "../codec.js"
import { type Attempt, type Condition, writeIf } from "../conditions.js"
import { Kind } from "../network/connection.js"
import { badRequest } from "../errors.js"
import { isRecord } from "../json.js"
import type { Logs } from "../logs.js"
import { sha256 } from "../platform/platform.js"
import { type Ack, acksOf } from "./publisher.js"
import { compareKeys } from "../rows.js"

const idOf = async (...parts: Uint8Array[]) => (await sha256(join(parts))).subarray(0, 16)

const sorted = (object: object) =>
  Object.fromEntries(Object.entries(object).sort(([name], [other]) => compareKeys(name, other)))

/** Returns `draft` with its headers sorted, so that equal messages have equal bytes. */
function withSortedHeaders(draft: Draft): Draft {
  return { ...draft, headers: draft.headers && pack(sorted(unpack(draft.headers) as object)), untyped: undefined }
}

/** Returns `draft` with the properties of its JSON sorted, so that equal values have equal bytes. */
function withSortedJson(draft: Draft): Draft {
  if (!draft.isJson) return draft
  const value = JSON.parse(toText(draft.payload), (_, part) => (isRecord(part) ? sorted(part) : part))
  return { ...draft, payload: toBytes(JSON.stringify(value)) }
}

/** Stores `drafts` once. The log refuses them with `key_reused` if it has a batch of this `name` and another `identity`. */
export async function publishOnce(
  logs: Logs,
  name: string,
  drafts: Draft[],
  identity: Draft[],
  conditions: Condition[],
  timeout: number,
): Promise<Ack[]> {
  if (!name || typeof name !== "string") throw badRequest('give each batch a unique name, like "import-7"')
  if (!drafts.length) throw badRequest("publishOnce needs a message, a put or a delete")
  const { topic } = drafts[0]
  const { seen } = logs._serversOf(logs.routes._logOfBatch(drafts))
  const nameHash = await sha256(toBytes(name))
  const idWith = (content: Draft[]) => idOf(nameHash, encodeBatch(new Uint8Array(16), 1, encodeRuns(content)))
  const written = identity.map(withSortedHeaders)
  const contents = [written, written.map(withSortedJson), []]
  const [producer, sortedProducer, idempotency_key] = await Promise.all(contents.map(idWith))
  // The log knows the batch by both ids, so it also recognises a client that does not sort.
  const alias = `${producer}` === `${sortedProducer}` ? null : join([sortedProducer, idempotency_key])
  // A refusal then answers only the repetitions that have the same conditions.
  const attempt: Attempt = [await idOf(producer, pack(conditions)), 1]
  const write = async (encoded?: Uint8Array) => {
    const batch = encodeBatch(producer, 1, encodeRuns(drafts), encoded)
    if (batch.length > 1 << 20) throw badBatch("a batch exceeds 1 MiB") // no node would answer it
    const [log, header] = await logs.askFor(topic, Kind.publish, { idempotency_key, alias }, timeout, [batch])
    const acks = acksOf({ header } as Frame, log)
    const { seen } = logs._serversOf(log)
    seen.note(seen.lineage, lastOf(acks)!.seq)
    return acks
  }
  return writeIf(conditions, drafts, seen, write, attempt)
}
