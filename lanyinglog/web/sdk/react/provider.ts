/** Gives the components below it the session of one user. */
import { type ReactElement, type ReactNode, createContext, createElement, useEffect, useState } from "react"
import { connect } from "../client.js"
import { type Session, type SessionOptions, createSession } from "../stores/index.js"

export interface LanyingProviderProps extends SessionOptions {
  children?: ReactNode
}

export const SessionContext = createContext<Session | null>(null)

/**
 * Gives its children the session of one user. A change of `user` or `servers` mounts them anew, so that not even their
 * own state reaches the next user.
 */
export function LanyingProvider(props: LanyingProviderProps): ReactElement {
  return createElement(SessionProvider, { ...props, key: JSON.stringify([props.user, String(props.servers)]) })
}

function SessionProvider({ children, ...options }: LanyingProviderProps): ReactElement {
  const [{ session, latest }] = useState(() => {
    const latest = { token: options.token }
    return { latest, session: createSession(connect, { ...options, token: () => latest.token() }) }
  })
  useEffect(() => {
    latest.token = options.token
  })
  // This listener keeps the client open, so that lines are sent while no room is shown.
  useEffect(() => session.connection().subscribe(() => {}), [session])
  return createElement(SessionContext.Provider, { value: session }, children)
}
