/** `client.templates`. It calls the routes under `/v1/push/templates`. Changes need a key with --admin. */
import { checkOptions } from "../errors.js"
import { type Call, pathOf } from "./broadcasts.js"

/** The texts in one language, with placeholders like `{order}`. `actions` has titles for buttons, by their ids. */
export interface Translation {
  title: string
  body?: string
  actions?: Record<string, string>
}
/** A template with its texts in each language, as the HTTP API has it. */
export interface Template {
  name: string
  default: string
  languages: Record<string, Translation>
  vendor_ids: Record<string, string>
  arguments: string[]
}
export interface Templates {
  /** Creates or replaces a whole template. Its default language is the first, unless you name one. */
  set(
    name: string,
    languages: Record<string, Translation>,
    options?: { default?: string; vendorIds?: Record<string, string> },
  ): Promise<Template>
  /** Resolves to the template `name`. Rejects with the code `unknown_template` if there is none. */
  get(name: string): Promise<Template>
  list(): Promise<Template[]>
  /** Removes a template, and resolves to whether it existed. */
  remove(name: string): Promise<boolean>
  /** Renders a template as a user with `language` would get it. */
  preview(
    name: string,
    options?: { args?: Record<string, string | number>; language?: string },
  ): Promise<{ language: string; title: string; body: string | null }>
}

const withoutWarnings = ({ warnings, ...template }: Template & { warnings?: string[] }): Template => template

export function templates(call: Call): Templates {
  const path = (name: string) => pathOf("templates", name)
  return {
    set: async (name, languages, options = {}) => {
      const { vendorIds, ...more } = checkOptions(options, "default vendorIds vendor_ids")
      return withoutWarnings(await call("PUT", path(name), { vendor_ids: vendorIds, ...more, languages }))
    },
    get: async (name) => call("GET", path(name)),
    list: async () => (await call("GET", "templates")).templates,
    remove: async (name) => (await call("DELETE", path(name))).found,
    preview: async (name, options = {}) =>
      call("POST", path(name) + "/preview", checkOptions(options, "args language")),
  }
}
