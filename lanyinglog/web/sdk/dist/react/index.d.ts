/** `lanyinglog/react`: a provider and five hooks, for React 18 and 19 (docs/react.md). */
export { useConnection, useInbox, usePresence, useRoom, useTable } from "./hooks.js";
export { LanyingProvider, type LanyingProviderProps } from "./provider.js";
