/** What a client knows of the nodes of one log: their addresses, the leader, and the last failure of each. No I/O. */
import type { Fields, Value } from "../codec.js"
import type { NodeFailure } from "./failure.js"
import { now } from "../platform/platform.js"

export const SERVERS_MAX = 64
/** How long readers prefer other nodes after one has failed a reader. */
const AVOIDED_S = 60

interface NodeRecord {
  _failure?: NodeFailure
  _avoidedUntil?: number
  /** The node that calls this address its own. */
  _name?: Value
}

export class NodeTable {
  /** The address to try first for the leader. */
  _leader: string | undefined
  _lastFailure: NodeFailure | undefined
  /** The leader according to the last status, even if it can't be reached. */
  private _namedLeader: string | undefined
  private _lastAvoided: string | undefined
  /** What is known of each address, in the order in which to try them. A node that fails moves to the end. */
  private _records = new Map<string, NodeRecord>()
  readonly _given: string[]

  constructor(
    addresses: string[],
    private readonly _isWeb: boolean,
  ) {
    this._given = [...new Set(addresses)]
    for (const address of [...this._given].sort(() => Math.random() - 0.5)) this._records.set(address, {})
  }

  get _addresses(): string[] {
    return [...this._records.keys()]
  }

  /** All addresses, in the order in which to try them. */
  _candidates(toLeader: boolean): string[] {
    let preferred: string[] = []
    if (toLeader && this._leader) preferred = [this._leader]
    if (!toLeader && !this._isWeb) preferred = this._forReaders()
    return [...new Set([...preferred, ...this._addresses])]
  }

  /**
   * The given nodes in random order. A search for the leader moves the others to the end of the table, so all
   * subscriptions would otherwise use up the leader's connection limit.
   */
  private _forReaders(): string[] {
    const time = now()
    const left = this._given.filter((address) => address !== this._lastAvoided)
    const shuffled: string[] = []
    while (left.length) shuffled.push(...left.splice(Math.floor(Math.random() * left.length), 1))
    const usableAt = (address: string) => Math.max(time, this._records.get(address)!._avoidedUntil ?? 0)
    return shuffled.sort((address, other) => usableAt(address) - usableAt(other))
  }

  /** Whether a given address besides `suspect` has not failed, or was silent only long ago. */
  _hasUntried(suspect: string | undefined): boolean {
    return this._given.some((address) => {
      const { _failure: failure, _avoidedUntil: avoidedUntil } = this._records.get(address)!
      if (address === suspect) return false
      if (!failure) return true
      return failure.kind === "silent" && avoidedUntil! < now()
    })
  }

  _learn(addresses: Value[]): void {
    for (const address of addresses as string[]) {
      if (!/:\d+$/.test(address) || this._records.has(address)) continue
      if (this._records.size >= SERVERS_MAX)
        this._records = new Map([...this._records].filter(([known]) => this._given.includes(known)))
      this._records.set(address, {})
    }
  }

  /** Learns the members from a status that came over TCP. */
  _noteStatus(status: Fields): void {
    const peers = Object.entries({ ...(status.peers as Fields) }) as [string, Fields][]
    this._learn([status.leader_client, ...peers.map(([, peer]) => peer.client)])
    for (const [name, { client }] of [...peers, [status.node, status] as const]) {
      const record = this._records.get(client as string)
      if (record) record._name = name
    }
    this._namedLeader = status.leader_client as string | undefined
  }

  /** Whether a status has given `address` for the node `name`. Any other address may be that of a balancer. */
  _isAddressOf(name: Value, address: Value): boolean {
    return !!name && this._records.get(address as string)?._name === name
  }

  /**
   * Records `failure`, and moves its node to the end. Readers avoid the node only if it was silent or has failed a
   * reader: what it has refused as the leader says nothing about its use for them.
   */
  _record(failure: NodeFailure, toLeader: boolean): void {
    const { address } = failure
    const record = this._records.get(address)
    this._lastFailure = failure
    if (this._leader === address) this._leader = undefined
    if (!record) return
    record._failure = failure
    if (!toLeader || failure.kind === "silent") {
      record._avoidedUntil = now() + AVOIDED_S
      this._lastAvoided = address
    }
    this._records.delete(address)
    this._records.set(address, record)
  }

  /**
   * Clears the failure of a node that has answered. If it was silent, it moves to the front: a node that was only late
   * must not stay behind one that is still silent.
   */
  _noteAnswer(address: string, isLeader: boolean): void {
    const record = this._records.get(address)
    if (isLeader) this._leader = address
    if (!record) return
    if (record._failure?.kind === "silent") {
      record._avoidedUntil = 0
      if (this._lastAvoided === address) this._lastAvoided = undefined
      this._records = new Map([[address, record], ...this._records])
    }
    record._failure = undefined
  }

  /** The last failure. If that is only a follower's, the leader's own failure says more. */
  _explain(): NodeFailure | undefined {
    if (this._lastFailure?.kind !== "not_leader") return this._lastFailure
    return this._records.get(this._namedLeader!)?._failure ?? this._lastFailure
  }
}
