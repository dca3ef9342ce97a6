/**
 * Keeps the clients of a mini program within four sockets. WeChat allows five, and the app may need one.
 *
 * 1. Subscriptions and workers hold at most three, so one is always left for calls.
 * 2. At the limit, a new connection waits in line, and a silent or an idle one is closed for it.
 * 3. If none becomes idle, the busy ones that nobody holds are drained: they send no more requests, and close after
 *    their last reply. So a stream of publishes starves no other call, and no reply is lost.
 */
import { LanyingError } from "../errors.js"
import { isMiniProgram, now } from "../platform/platform.js"

const SOCKETS_MAX = 4
const HELD_MAX = 3
/** How long a busy connection may keep others waiting. */
const TURN_S = 1
const CHECK_MS = 20

interface Connection {
  readonly _isOpen: boolean
  readonly welcome?: object
  /** Whether closing the connection would cost its users no more than a reconnect. Absent until it is in use. */
  isIdle?: () => boolean
  isDraining?: boolean
  readonly _isSilent: boolean
  _closeSilent(): void
  close(): void
}
export interface SocketSlot {
  conn?: Connection
  isHeld?: boolean
  /** When a waiter first found the connection in use. */
  wantedAt?: number
}
type Waiter = [wanted: () => boolean, resolve: (slot: SocketSlot) => void, reject: (error: Error) => void]

const slots = new Set<SocketSlot>()
const waiters = new Set<Waiter>()
let timer: ReturnType<typeof setTimeout> | undefined

/** Waits for the right to open a socket, which must be freed. Throws if `wanted` turns false first. */
export function takeSlot(wanted: () => boolean): Promise<SocketSlot> {
  return new Promise((resolve, reject) => {
    waiters.add([wanted, resolve, reject])
    serve()
  })
}

export function freeSlot(slot: SocketSlot): void {
  slots.delete(slot)
  serve()
}

/** Reserves `conn` until it closes, for a subscription or a worker. Throws `too_many_sockets`. */
export function hold(conn: Connection): void {
  const slot = [...slots].find((slot) => slot.conn === conn)
  if (!isMiniProgram() || !slot || slot.isHeld || !conn._isOpen) return
  const held = [...slots].filter((slot) => slot.isHeld && slot.conn!._isOpen)
  if (held.length >= HELD_MAX && !closeOneIdle(held))
    throw new LanyingError(
      "too_many_sockets",
      `a mini program has ${HELD_MAX} sockets for subscriptions and workers, and each log and each worker needs one: ` +
        "close some, or keep the topics in fewer logs",
    )
  slot.isHeld = true
  conn.isDraining = false
}

function closeOneIdle(among: SocketSlot[]): boolean {
  const idle = among.find(({ conn }) => conn?._isOpen && conn.isIdle?.())
  idle?.conn!.close()
  return !!idle
}

function serve(): void {
  for (const waiter of waiters) {
    const [wanted, resolve, reject] = waiter
    if (!wanted()) reject(new Error(`all ${SOCKETS_MAX} sockets of the mini program are in use`))
    else if (isMiniProgram() && slots.size >= SOCKETS_MAX) continue
    else {
      const slot = {}
      slots.add(slot)
      resolve(slot)
    }
    waiters.delete(waiter)
  }
  // Only from a timer, because a new connection looks idle until the microtasks of its user have run.
  if (waiters.size || [...slots].some(({ conn }) => conn?.isDraining)) timer ??= setTimeout(makeRoom, CHECK_MS)
}

function makeRoom(): void {
  const all = [...slots]
  const waiting = [...waiters].filter(([wanted]) => wanted())
  // A socket that was given up before its welcome may still be connecting, and then keeps its slot for long.
  const lacksRoom = () => all.filter(({ conn }) => conn?.welcome && !conn._isOpen).length < waiting.length
  while (closeOneIdle(all.filter(({ conn }) => conn?.isDraining)));
  for (const { conn } of all) if (conn?._isSilent && lacksRoom()) conn._closeSilent()
  while (lacksRoom() && closeOneIdle(all));
  if (lacksRoom())
    for (const slot of all)
      if (slot.conn?.isIdle && !slot.isHeld && now() - (slot.wantedAt ??= now()) >= TURN_S) slot.conn.isDraining = true
  timer = undefined
  serve()
}
