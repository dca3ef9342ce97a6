/** `client.rooms`: who is in which room. It follows format/rooms.py, which describes the rows. */
import { type Draft, topicToken } from "./batch.js"
import { toBytes } from "./codec.js"
import { CONDITIONS_MAX, type Condition, Conflict } from "./conditions.js"
import { type LanyingError, badRequest, checkOptions, described } from "./errors.js"
import { type Row, changeDraft } from "./rows.js"
import type { Table } from "./tables/table.js"
import type { Watch, WatchOptions } from "./tables/watch.js"

export const ROOMS_TABLE = "push.rooms"
/** How many memberships fit into a batch. */
const AT_ONCE_MAX = 1_000
/** An attempt to add fails only if another writer has added one of its users, whom the next one leaves out. */
const ADD_ATTEMPTS_MAX = 32

/** An event of a watch: since message `seq`, `user` has `role` in `room`, or is `removed` from it. */
export interface RoomMember {
  room: string
  user: string
  role: string
  removed: boolean
  seq: number
}
/** What `rooms.replace` does, as roles by user: new members, members with a new role, and those who go. */
export type RosterChange = Record<"added" | "changed" | "removed", Map<string, string>>
export type Users = string | Iterable<string>
export interface RoleOptions {
  /** The member's role. Without it, a member keeps the present one. `""` makes a plain member. */
  role?: string
}

const isRole = (role: unknown): role is string => typeof role === "string" && /^[\w-]{0,32}$/.test(role)

/** Matches what no name may have: control, line-separating, surrogate, direction and some invisible characters. */
const REFUSED =
  /[\0-\x1f\x7f-\x9f\xad\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u2064\u2066-\u206f\ufeff\ud800-\udfff]/u

function checkName(noun: "room" | "user", name: string): string {
  if (typeof name !== "string") throw badRequest(`a ${noun}'s name is text, not ${described(name)}`)
  const found = REFUSED.exec(name)
  if (found) {
    const code = found[0].charCodeAt(0).toString(16).toUpperCase().padStart(4, "0")
    const start = JSON.stringify(name.slice(0, found.index))
    throw badRequest(`a ${noun}'s name has U+${code} after ${start}, a control or invisible character: remove it`)
  }
  const bytesMax = noun === "room" ? 64 : 255
  if (!name || toBytes(name).length > bytesMax || topicToken(name).length > 320)
    throw badRequest(`a ${noun}'s name has 1 to ${bytesMax} bytes, and 320 once escaped, unlike ${described(name)}`)
  return name
}

const prefixOf = (noun: "room" | "user", name: string) => `${noun}:${[...checkName(noun, name)].length}:${name}:`

export const listOf = (users: Users) =>
  typeof users === "object" && users?.[Symbol.iterator] ? [...users] : [users as string]

/**
 * Builds two messages for each user. They add the users with the role in `options`, or without `options` remove them.
 */
export function membershipDrafts(room: string, users: Users, options?: RoleOptions): Draft[] {
  const prefix = prefixOf("room", room)
  const role = checkOptions(options, "role")?.role ?? ""
  if (!isRole(role)) throw badRequest(`a role has up to 32 ASCII letters, digits, - and _, unlike ${described(role)}`)
  const change = options ? { value: toBytes(JSON.stringify({ role })) } : { delete: true as const }
  return listOf(users)
    .flatMap((user) => [prefixOf("user", user) + room, prefix + user])
    .map((key) => changeDraft({ table: ROOMS_TABLE, key, ...change }))
}

/** The condition that `user` is no member of `room`. It keeps an addition without a role from taking one away. */
export const isNoMember = (room: string, user: string) => ({
  table: ROOMS_TABLE,
  key: prefixOf("room", room) + user,
  seq: 0,
})

/**
 * Returns the membership that `row` stores, or undefined if it is none. A program that writes the table itself can
 * leave such rows.
 */
function memberIn(row: Row): RoomMember | undefined {
  const [, side, length, rest = ""] = /^(user|room):([1-9]\d{0,2}):(.*)/s.exec(row.key) ?? []
  const names = [...rest]
  const [first, second] = [names.slice(0, +length).join(""), names.slice(+length + 1).join("")]
  if (names[+length] !== ":" || !second) return
  let role
  try {
    role = row.json().role
  } catch {} // a removal has no value, and any other row without a role gives a plain member
  const [room, user] = side === "room" ? [first, second] : [second, first]
  return { room, user, role: isRole(role) ? role : "", removed: row.deleted, seq: row.seq }
}

/**
 * Fills in `pattern` as a key does: `roomTopic("room.{room}.chat.{sub}", "7.b", "anna")` is `room.7%2Eb.chat.anna`.
 * The pattern may be a topic, a filter or a row's key.
 */
export function roomTopic(pattern: string, room: string, user?: string): string {
  const filled = pattern.replace(/\{room(:[\w-]+)?\}/g, topicToken(checkName("room", room)))
  const unknown = /\{(?!sub\})\w+\}/.exec(filled)
  if (unknown) throw badRequest(`${unknown} in ${pattern} is no placeholder: the user is {sub}, and the room {room}`)
  if (filled === pattern || (!user && filled.includes("{sub}")))
    throw badRequest(`the pattern ${pattern} must have {room}, and may have {sub} only with a user`)
  return user ? filled.replace(/\{sub\}/g, topicToken(user)) : filled
}

/**
 * The members of rooms, and their roles (docs/rooms.md). A change of up to 1,000 users is atomic. A larger one is made
 * 1,000 at a time: if it fails, repeat it. Lists include every change that was acknowledged to any client before the call.
 */
export class Rooms {
  /** @internal */
  constructor(
    private readonly _table: Table,
    private readonly _publish: (
      drafts: Draft[],
      options: { timeout?: number },
      conditions?: Condition[],
    ) => Promise<unknown>,
    private readonly _ownUser: () => Promise<string | null>,
  ) {}

  /**
   * Makes one user or several members of `room`, or sets their role. Without a role it first reads who is a member, and
   * adds only the others.
   */
  async add(room: string, users: Users, options: RoleOptions & { timeout?: number } = {}): Promise<void> {
    const { role, timeout } = checkOptions(options, "role timeout")
    const names = listOf(users)
    const drafts = membershipDrafts(room, names, { role }) // this checks all names before anything changes
    if (role != null) return this._change(drafts, { timeout })
    for (let at = 0; at < names.length; at += AT_ONCE_MAX)
      await this._addMissing(room, names.slice(at, at + AT_ONCE_MAX), timeout)
  }

  /** Adds those who are no members, and requires that they still are none, as far as a batch has room for conditions. */
  private async _addMissing(room: string, users: string[], timeout?: number): Promise<void> {
    const keyOf = (user: string) => isNoMember(room, user).key
    for (let attempt = 1; ; attempt++) {
      const held = await this._table.getMany(users.map(keyOf), { linearizable: true, timeout })
      const missing = users.filter((user) => !held.has(keyOf(user)))
      const conditions = missing.slice(0, CONDITIONS_MAX).map((user) => isNoMember(room, user))
      try {
        if (missing.length) await this._publish(membershipDrafts(room, missing, {}), { timeout }, conditions)
        return
      } catch (error) {
        if (!(error instanceof Conflict) || attempt === ADD_ATTEMPTS_MAX) throw error
      }
    }
  }

  /** Removes one user or several from `room`, if they are members. */
  async remove(room: string, users: Users, options: { timeout?: number } = {}): Promise<void> {
    checkOptions(options, "timeout")
    await this._change(membershipDrafts(room, users), options)
  }

  /** Removes the token's user from `room`, if a member. That needs no right. */
  async leave(room: string, options?: { timeout?: number }): Promise<void> {
    const user = await this._user()
    try {
      await this.remove(room, user, options)
    } catch (error) {
      // Only a member may leave, so the retry of a stored attempt is refused too.
      if ((error as LanyingError).code !== "forbidden" || (await this.of(user, options)).has(room)) throw error
    }
  }

  /**
   * Makes `members` the only members of `room`, and returns the difference. `dryRun` changes nothing. `members` are
   * names, who keep their roles, or a `Map` of roles by name. What others change meanwhile may stay.
   */
  async replace(
    room: string,
    members: Users | Map<string, string>,
    options: { dryRun?: boolean; timeout?: number } = {},
  ): Promise<RosterChange> {
    checkOptions(options, "dryRun timeout")
    const { dryRun, timeout } = options
    const held = await this.members(room, { timeout })
    const wanted: Map<string, string | undefined> =
      members instanceof Map ? members : new Map(listOf(members).map((user) => [user, undefined]))
    if (!wanted.size) throw badRequest(`an empty list would remove all members of ${room}: use remove`)
    const change: RosterChange = { added: new Map(), changed: new Map(), removed: held }
    const drafts: Draft[] = []
    for (const [user, given] of wanted) {
      const role = given ?? held.get(user) ?? ""
      if (role !== held.get(user)) {
        drafts.push(...membershipDrafts(room, [user], { role }))
        change[held.has(user) ? "changed" : "added"].set(user, role)
      }
      held.delete(user)
    }
    if (!dryRun) await this._change(drafts.concat(membershipDrafts(room, held.keys())), { timeout })
    return change
  }

  /** The role of each member of `room`, by user. It is empty for a plain member. */
  async members(room: string, options?: { timeout?: number }): Promise<Map<string, string>> {
    return this._roles(prefixOf("room", room), "user", options)
  }

  /** The role of `user` in each of the user's rooms, by room. The default is the token's user. */
  async of(user?: string, options?: { timeout?: number }): Promise<Map<string, string>> {
    return this._roles(prefixOf("user", await this._user(user)), "room", options)
  }

  /** Yields the members of `room`, or the rooms of `user`, and then each change. The default is the token's user. */
  watch(what: { room?: string; user?: string } & WatchOptions = {}): RoomWatch {
    const { room, user, ...options } = checkOptions(what, "room user onReset timeout")
    if (room !== undefined && user !== undefined) throw badRequest("watch either a room or a user")
    return new RoomWatch(async () =>
      this._table.watch(
        room === undefined ? prefixOf("user", await this._user(user)) : prefixOf("room", room),
        options,
      ),
    )
  }

  private async _user(user?: string): Promise<string> {
    const name = user ?? (await this._ownUser())
    if (name === null) throw badRequest("this client has no token: name a user")
    return name
  }

  private async _change(drafts: Draft[], options: { timeout?: number }): Promise<void> {
    while (drafts.length) await this._publish(drafts.splice(0, 2 * AT_ONCE_MAX), options)
  }

  private async _roles(prefix: string, by: "room" | "user", options: object = {}): Promise<Map<string, string>> {
    checkOptions(options, "timeout")
    const roles = new Map<string, string>()
    for await (const member of membersIn(this._table.scan(prefix, { ...options, linearizable: true })))
      roles.set(member[by], member.role)
    return roles
  }
}

async function* membersIn(rows: AsyncIterable<Row>): AsyncGenerator<RoomMember, void, undefined> {
  for await (const row of rows) {
    const member = memberIn(row)
    if (member) yield member
  }
}

/** Current memberships, and then each change. Use `for await`; leaving the loop closes it. See `Watch`. */
export class RoomWatch implements AsyncIterableIterator<RoomMember> {
  private _rows: Watch | undefined
  private _closed = false

  /** @internal */
  constructor(private readonly _watchRows: () => Promise<Watch>) {}

  /** Whether the current memberships have all been returned, so that only changes follow. */
  get isCurrent(): boolean {
    return !!this._rows?.isCurrent
  }

  /**
   * Yields the current memberships, and ends at `isCurrent` without waiting for changes. Iterate over the watch itself
   * to continue.
   */
  async *current(): AsyncGenerator<RoomMember, void, undefined> {
    yield* membersIn((await this._opened()).current())
  }

  [Symbol.asyncIterator](): this {
    return this
  }
  async next(): Promise<IteratorResult<RoomMember, undefined>> {
    for (;;) {
      const next = await (await this._opened()).next()
      if (next.done) return next
      const value = memberIn(next.value)
      if (value) return { done: false, value }
    }
  }
  async return(): Promise<IteratorResult<RoomMember, undefined>> {
    this.close()
    return { done: true, value: undefined }
  }

  private async _opened(): Promise<Watch> {
    this._rows ??= await this._watchRows()
    if (this._closed) this._rows.close()
    return this._rows
  }

  close(): void {
    this._closed = true
    this._rows?.close()
  }
}
