/**
 * Closes notifications that the service worker has shown. The worker can't do that by itself: a withdrawal sends no
 * push, because browsers demand a visible notification for each.
 */
interface SystemNotification {
  readonly data?: { lanyinglog?: { id: string } }
  close(): void
}
interface WorkerRegistration {
  getNotifications(): Promise<SystemNotification[]>
}
declare const navigator: { serviceWorker?: { getRegistrations(): Promise<WorkerRegistration[]> } } | undefined

/** Closes the notifications of this browser that have one of `ids`. It does nothing in an app or on a server. */
export async function closeSystemNotifications(ids: string[]): Promise<void> {
  if (!ids.length || typeof navigator === "undefined") return
  try {
    for (const registration of (await navigator.serviceWorker?.getRegistrations()) ?? []) {
      for (const notification of await registration.getNotifications()) {
        if (ids.includes(notification.data?.lanyinglog?.id ?? "")) notification.close()
      }
    }
  } catch {
    // A sandboxed frame has no access to workers, and Safari's tabs have none to notifications. Neither has shown any.
  }
}
