/** The places that subscriptions save with `remember`, in a storage that may be asynchronous. */
import type { PlaceStorage } from "../platform/types.js"

/** The newest place of each name that is being written. One write at a time, or an older place might win. */
const unsaved = new WeakMap<PlaceStorage, Map<string, string>>()

export const loadPlace = (storage: PlaceStorage, name: string) =>
  unsaved.get(storage)?.get(name) ?? storage.getItem(`lanyinglog:${name}`)

/**
 * Saves `place` under `name`. It throws what a synchronous storage throws. Nobody waits for an asynchronous one, so its
 * error goes to `onFailure`.
 */
export function savePlace(
  storage: PlaceStorage,
  name: string,
  place: string,
  onFailure: (error: unknown) => void,
): void {
  const places = unsaved.get(storage) ?? new Map<string, string>()
  if (!places.has(name)) {
    const writing = storage.setItem(`lanyinglog:${name}`, place) as Promise<unknown> | undefined
    if (!writing?.then) return
    writing.catch(onFailure).then(() => {
      const newest = places.get(name)!
      places.delete(name)
      if (newest !== place) savePlace(storage, name, newest, onFailure)
    })
  }
  unsaved.set(storage, places.set(name, place))
}
