/** What a page and the service worker share, in IndexedDB. Applications often clear caches that they do not know. */

/** This browser's registration. `secret` authenticates its receipts, and with `renewal.auth` a new subscription. */
export interface Registration {
  device: string
  secret: string
  origins: string[]
  /** The scope of the service worker that has the subscription. */
  scope: string
  /** What the service worker needs to replace the subscription. It is absent once the user has signed out. */
  renewal?: { provider: string; publicKey: string; auth?: string }
}
export interface PendingReceipt extends Pick<Registration, "secret" | "origins"> {
  id: string
  status: "delivered" | "opened"
  action?: string
}
export type RegistrationKey = "registration" | `registration ${string}`
interface Stored {
  /**
   * The registration for the provider `webpush`. One origin may have several apps, so each other provider has its own
   * key.
   */
  registration?: Registration
  [named: `registration ${string}`]: Registration | undefined
  /** The key of the registration that the service worker with a scope has. */
  [scope: `scope ${string}`]: RegistrationKey | undefined
  receipts?: PendingReceipt[]
}
const NAME = "lanyinglog-push"

export const registrationKey = (provider: string): RegistrationKey =>
  provider === "webpush" ? "registration" : `registration ${provider}`

/** Runs `change` while no other tab, and no service worker, replaces a subscription. */
export const exclusively = async <Result>(change: () => Promise<Result>): Promise<Result> =>
  navigator.locks ? navigator.locks.request(NAME, change) : change()

/** The registration of the service worker that has `scope`. */
export async function registrationAt(scope: string): Promise<Registration | undefined> {
  return exchange((await exchange(`scope ${scope}`)) ?? "registration")
}

/** Replaces the value of `key` atomically, and returns the previous one. Without `change`, it only reads. */
export function exchange<Key extends keyof Stored>(
  key: Key,
  change?: (before: Stored[Key]) => Stored[Key],
): Promise<Stored[Key]> {
  return new Promise((resolve, reject) => {
    const opening = indexedDB.open(NAME)
    opening.onupgradeneeded = () => opening.result.createObjectStore(NAME)
    opening.onerror = () => reject(opening.error)
    opening.onsuccess = () => {
      const transaction = opening.result.transaction(NAME, change ? "readwrite" : "readonly")
      const reading = transaction.objectStore(NAME).get(key)
      reading.onsuccess = () => change && transaction.objectStore(NAME).put(change(reading.result), key)
      transaction.oncomplete = () => resolve(reading.result)
      transaction.onabort = () => reject(transaction.error)
      opening.result.close() // once the transaction has ended
    }
  })
}
