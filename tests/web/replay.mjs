// Does what the Python client did, step by step, and says where the outcome is another. Standard input has a line for each
// life: what it is the life of, its options, and its steps. A step is a name, arguments, and the outcome in Python. If that
// is "?", the outcome is printed.
import { createInterface } from "node:readline"

const { LanyingError, parts, topicToken } = await import(process.argv[2])
const [Cursor, FrameReader, InflightJobs, Sequencer, draftOf, encodeBatch, encodeFrame, encodeRuns, readDeliver, readPush, Routes, Demand, Liveness] = parts
const bytes = (text) => new Uint8Array(Buffer.from(text, "base64"))
const text = (data) => Buffer.from(data).toString("base64")
const frameOf = (data) => [...new FrameReader().read(bytes(data))][0]
/** The code of the error, if there is one. */
const coded = (work) => {
  try {
    return work()
  } catch (error) {
    if (!error.code) throw error
    return error.code
  }
}
const errorOf = ([code, outcome]) => new LanyingError(code, code, outcome)

function codec() {
  return {
    read: (data) => {
      const { kind, request, header, body } = frameOf(data)
      return [kind, request, header, text(body)]
    },
    write: (kind, request, header, body) => text(encodeFrame(kind, request, header, [bytes(body)])),
  }
}

function producer() {
  let ids = 0
  const settled = (result) => (result.code ? [result.code, result.outcome] : result.first_seq)
  const it = new Sequencer({
    newId: () => Uint8Array.from({ length: 16 }, (_, index) => (index === 15 ? ++ids : 0)),
    encode: (id, number, batch) => encodeBatch(id, number, encodeRuns(batch.map((value) => draftOf(`t${value % 3}`, new TextEncoder().encode(value))))),
    count: (batch) => batch.length,
    divide: (batch) => (batch.length > 1 ? batch.map((value) => [value]) : []),
  })
  const flights = []
  return {
    push: (batch) => it.push(batch),
    next_send: () => {
      const flight = it.nextSend()
      if (!flight) return null
      flights.push(flight)
      return text(flight.encoded)
    },
    connection_lost: () => it.connectionLost(),
    revise: (index) => it.revise((batch) => (batch[0] === index ? null : batch)),
    give_up: () => it.giveUp(errorOf(["outcome_unknown", "unknown"]), errorOf(["not_sent", "definite"])),
    acked: (flight, first_seq, count) => it.acked(flights[flight], { first_seq, count, timestamp: 0, duplicate: false }),
    failed: (flight, error) => it.failed(flights[flight], errorOf(error)),
    joins: (lineage) => coded(() => it.joins(lineage)),
    take_settled: () => it.takeSettled().map(([batch, result]) => [batch, settled(result)]),
    look: () => [it.unsettled, it.hasCapacity, it.awaitsReply, it.newestAcked, it.numbered],
  }
}

function cursor({ filters, start, until, ends }) {
  const it = new Cursor(filters, "time" in start ? { time: BigInt(start.time) } : start, until)
  it.endsWithLog = ends
  const seen = (m) => [m.seq, String(m.timestamp), m.topic, m.key && text(m.key), m.headers, text(m.payload)]
  return {
    subscribed: (nextSeq, isTrimmed) => coded(() => it.subscribed(nextSeq, isTrimmed)),
    pushed: (frame) => coded(() => it.pushed(readPush(frameOf(frame)))),
    take: () => coded(() => it.take().map(seen)),
    joins: (lineage) => coded(() => it.joins(lineage)),
    restart_at_oldest: () => it.restartAtOldest(),
    look: () => [it.through, it.isDone, "time" in it.start ? null : it.start],
  }
}

function inflight() {
  const it = new InflightJobs({ end: (...ending) => it.end(...ending) })
  const jobs = []
  let demand
  const described = (job) => [job.seq, String(job.timestamp), job.topic, job.deliveries, job.lane]
  return {
    joined: (header, lost, askedAt, now) => it.joined(header, lost, askedAt, now),
    delivered: (frame, now) => {
      const delivery = frameOf(frame)
      it.delivered(delivery.header.clock, readDeliver(delivery), now)
    },
    settled: (number, clock, lost, now) => it.settled(number, clock, lost, now),
    demand: (credit) => void (demand = new Demand(credit)),
    tell_demand: (event, ...values) => demand[event](...values),
    update_demand: (freeSlots, now) => {
      const want = demand.update(it, freeSlots, now)
      return [want && [want.at_once, want.in_all, want.window, want.slots], demand.dueAt]
    },
    reclaimed: (...request) => it.reclaimed(...request),
    next_job: (now) => {
      const job = it.nextJob(now)
      return job && described(jobs[jobs.push(job) - 1])
    },
    content: (job) => [text(jobs[job].payload), jobs[job].key && text(jobs[job].key), jobs[job].headers],
    end: (job, kind, delayMs) => it.end(jobs[job], kind, "", delayMs),
    settled_by_transaction: (job, lost) => it.settledByTransaction(jobs[job], lost),
    guard: (job, guarded, inTransaction) => {
      let name // the build has renamed this private field, which is the first that `ack` reads
      jobs[job].ack.call(new Proxy({}, { get: (_, read) => (name = read) }))
      Object.assign(jobs[job], { guarded, [name]: inTransaction })
    },
    take_settles: (now) =>
      it.takeSettles(now).map(({ number, acks }) => [number, acks.map(([kind, seq, delay]) => [kind, seq, delay])]),
    take_begin: (now) => it.takeBegin(now, false),
    reported: () => it.reported(),
    claims: () => it.claims(),
    weak_claims: () => it.weakClaims(),
    look: () => [it.outcomes, it.allConfirmed, jobs.flatMap((job, index) => (job.lost ? [index] : []))],
  }
}

/** JSON has null in place of infinity. */
function liveness({ silence_s, greeting_s }) {
  const it = new Liveness(silence_s, greeting_s)
  return {
    doubt: (silentAt) => it.doubt(silentAt),
    check: (now, seen) => {
      const [state, checkAt, mustPing = false] = it.check(now, {
        heardAt: seen.heard_at,
        replyDueSince: seen.reply_due_since,
        quietSMax: seen.quiet_s_max ?? Infinity,
        queueS: seen.queue_s,
        unconfirmedBytes: seen.unconfirmed_bytes,
        wantsSmallFrames: seen.wants_small_frames,
        spare: seen.spare,
        keptSMax: seen.kept_s_max ?? Infinity,
        replacingIsFutile: seen.replacing_is_futile,
      })
      return [state, checkAt, mustPing, it.silentAt]
    },
  }
}

const topics = () => ({
  token: (name) => {
    try {
      return topicToken(name)
    } catch {
      return null
    }
  },
})

const routes = ({ logs }) => new Routes(logs)

const kinds = { codec, producer, cursor, inflight, topics, routes, liveness }
const plain = (value) => JSON.stringify(value ?? null, (_, item) => (typeof item === "bigint" ? String(item) : item))
for await (const line of createInterface({ input: process.stdin })) {
  const [kind, options, steps] = JSON.parse(line)
  const it = kinds[kind](options)
  for (const [index, [name, args, expected]] of steps.entries()) {
    const found = plain(it[name](...args))
    if (expected === "?") console.log(found)
    if (expected === "?" || found === plain(expected)) continue
    console.log(JSON.stringify({ kind, options, index, name, args, found, expected: plain(expected) }))
    process.exit(1)
  }
}
