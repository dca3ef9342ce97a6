/** Retries a read and a conditional write of one row. It follows client/tables/updates.py, which gives the reasons. */
import type { Draft } from "../batch.js"
import { type Condition, Conflict, type Increment } from "../conditions.js"
import { now } from "../network/connection.js"
import { sleep } from "../network/backoff.js"
import { HAS_BEGUN, Need } from "../network/discovery.js"
import type { Logs } from "../logs.js"
import type { Ack } from "../producer/publisher.js"
import type { Row } from "../rows.js"

const PAUSE_ATTEMPTS_MIN = 2
const PAUSE_ATTEMPTS_MAX = 64
const PAUSE_S_MAX = 1
const FIRST_PAUSE_S_MAX = 0.1
const ATTEMPT_S_MIN = 0.001
const STREAK_MAX = 16
/**
 * How long an update's function may take before it loses its turn. It may be waiting for another update, which would be
 * a deadlock.
 */
const DECIDE_MS_MAX = 1000
const TIMER_MS_MAX = 2 ** 31 - 1

/** A client's updates of one row, oldest first, and what they have learnt of its contention. */
class RowTurns {
  readonly _waiting = new Set<() => void>()
  _resumeAt = 0
  /** Whether this client has sent an increment of the row while these updates ran. */
  _isIncremented = false
  /** When the first in the queue last ended before its deadline. */
  _movedAt = 0
  private _pauseAttempts = PAUSE_ATTEMPTS_MIN
  private _streak = 0

  _noteAttempt(began: number, hasWon: boolean): void {
    const pause = (attempts: number) => Math.min(PAUSE_S_MAX, attempts * Math.max(ATTEMPT_S_MIN, now() - began))
    if (hasWon) {
      this._pauseAttempts = Math.max(PAUSE_ATTEMPTS_MIN, this._pauseAttempts / 2)
      if (++this._streak % STREAK_MAX === 0) this._resumeAt = now() + pause(PAUSE_ATTEMPTS_MIN)
    } else {
      this._streak = 0
      const longest = this._pauseAttempts === PAUSE_ATTEMPTS_MIN ? FIRST_PAUSE_S_MAX : PAUSE_S_MAX
      this._pauseAttempts = Math.min(PAUSE_ATTEMPTS_MAX, 2 * this._pauseAttempts)
      this._resumeAt = now() + Math.random() * Math.min(longest, pause(this._pauseAttempts))
    }
  }
}

type Publish = (drafts: Draft[], conditions: Condition[]) => Promise<Ack[]>

interface ReadableTable {
  name: string
  get(key: string, options: { linearizable: boolean; timeout: number }): Promise<Row | null>
}

export class RowUpdates {
  /** The queue of each row, which is here only while a call updates it. */
  private readonly _turns = new Map<string, RowTurns>()

  constructor(
    private readonly _logs: Logs,
    private readonly _timeout: number,
  ) {}

  _noteIncrements(conditions: (Condition | Increment)[]): void {
    for (const condition of conditions) {
      const turns = "by" in condition && this._turns.get(`${condition.table}:${condition.key}`)
      if (turns) turns._isIncremented = true
    }
  }

  /**
   * Reads a row, and makes the write that `decide` returns for it. After a conflict it starts again. The write's first
   * condition must be on the row.
   */
  async run<T>(
    table: ReadableTable,
    key: string,
    fixedTimeout: number | undefined,
    decide: (row: Row | null) => Promise<(publish: Publish) => Promise<T>>,
  ): Promise<T> {
    const failing = this._logs.main._failFast(Need.write)
    if (failing) return failing
    const calledAt = now()
    const timeout = fixedTimeout ?? this._timeout
    const readOptions = { linearizable: true, timeout, [HAS_BEGUN]: true }
    const name = `${table.name}:${key}`
    const turns = this._turns.get(name) ?? new RowTurns()
    const deadline = () => timeout + (fixedTimeout === undefined ? Math.max(calledAt, turns._movedAt) : calledAt)
    const leave = await this._takeTurn(name, turns, deadline)
    try {
      for (let failed = ""; ;) {
        const pause = Math.min(turns._resumeAt, deadline()) - now()
        if (pause > 0) await sleep(pause)
        const began = now()
        const row = await table.get(key, readOptions)
        const timer = setTimeout(leave, DECIDE_MS_MAX)
        let write
        try {
          write = await decide(row)
        } finally {
          clearTimeout(timer)
        }
        try {
          const overtakes = !!failed && turns._isIncremented
          const result = await write((drafts, conditions) =>
            this._logs.publish(drafts, timeout, conditions, {}, overtakes),
          )
          turns._noteAttempt(began, true)
          return result
        } catch (error) {
          if (!(error instanceof Conflict) || now() >= deadline()) throw error
          const condition = JSON.stringify(error.condition)
          if (error.position && condition === failed) throw error // reading again did not help
          if (failed || !error.position) turns._noteAttempt(began, false) // the caller's own condition is no contention
          failed = condition
        }
      }
    } finally {
      leave()
    }
  }

  /**
   * Waits for the caller's turn at `row`, or until the deadline. Resolves to a function that the caller must call to
   * leave.
   */
  private _takeTurn(row: string, turns: RowTurns, deadline: () => number): Promise<() => void> {
    this._turns.set(row, turns)
    return new Promise((resolve) => {
      let timer: ReturnType<typeof setTimeout> | undefined
      const leave = () => {
        const [first] = turns._waiting
        if (first === begin && now() < deadline()) turns._movedAt = now()
        if (!turns._waiting.delete(begin)) return
        const [next] = turns._waiting
        if (next) next()
        else this._turns.delete(row)
      }
      const begin = (): void => {
        clearTimeout(timer)
        resolve(leave)
      }
      const wait = (): void => {
        const left = deadline() - now()
        if (left > 0) timer = setTimeout(wait, Math.min(1000 * left, TIMER_MS_MAX))
        else begin()
      }
      if (turns._waiting.add(begin).size === 1) begin()
      else wait()
    })
  }
}
