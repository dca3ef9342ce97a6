/** `client.categories`. It calls the routes under `/v1/push/categories`, and changes need a key with --admin. */
import { type Call, pathOf } from "./broadcasts.js"

/** What providers call a category, by their kind or name, such as `{ vivo: { category: "ORDER" } }`. */
type VendorSettings<Value> = Record<string, Record<string, Value>>
export interface CategoryRules {
  /** Wakes each user at most this often, such as `"2/day"`. */
  cap?: string
  /** The hours in which no device is woken, such as `"22:00-08:00"`, on each user's clock. */
  quiet?: string | [string, string]
  /** The time zone of users who have none. The default is UTC. */
  zone?: string
  /** Whether only users who have consented get it. */
  optIn?: boolean
  /** Wakes users in their own quiet hours too, as a login code must. */
  ignoreQuiet?: boolean
  vendor?: VendorSettings<string | number>
}
export interface Category {
  name: string
  cap: string | null
  quiet: [string, string] | null
  zone: string
  opt_in: boolean
  ignore_quiet?: boolean
  vendor?: VendorSettings<string>
}
export interface Categories {
  /** Replaces all rules of the category. */
  set(name: string, rules?: CategoryRules): Promise<Category>
  list(): Promise<Category[]>
  /** Removes the category's rules, and resolves to whether it had been set. */
  remove(name: string): Promise<boolean>
}

export function categories(call: Call): Categories {
  const path = (name: string) => pathOf("categories", name)
  return {
    set: async (name, { optIn, ignoreQuiet, ...rules } = {}) =>
      call("PUT", path(name), { opt_in: optIn, ignore_quiet: ignoreQuiet, ...rules }),
    list: async () => (await call("GET", "categories")).categories,
    remove: async (name) => (await call("DELETE", path(name))).found,
  }
}
