// The address of the dashboard or the console, which holds what the page shows: #/groups?group=mail&key=42 has the view
// `groups` and two values. A page changes its address, and draws it on `hashchange`. So a reload, Back and a copied link
// all show the same. It is the URL's fragment, which browsers never send.

/** Returns the `view` and the `values` of the page's address. */
export function readAddress() {
  const [, view, query] = /^#\/(\w+)\??([^#]*)/.exec(location.hash) ?? []
  return { view, values: Object.fromEntries(new URLSearchParams(query)) }
}

/** Returns the address of a view with these values. Empty ones are left out. */
export const addressOf = (view, values = {}) => `#/${view}?${new URLSearchParams(Object.entries(values).filter(([, value]) => value))}`.replace(/\?$/, "")

/** Goes to a view, or loads it anew if it is shown already. */
export function go(view, values) {
  if (location.hash === addressOf(view, values)) dispatchEvent(new HashChangeEvent("hashchange"))
  else location.hash = addressOf(view, values)
}

/** Sets the address to what the page shows already, such as a search while it is typed. That adds no step for Back. */
export const replaceAddress = (view, values) => history.replaceState(null, "", addressOf(view, values))

/** Sets a form's fields to the values of an address, and clears the others. */
export function fill(form, values) {
  for (const field of form.querySelectorAll("input")) field.value = values[field.name] ?? ""
}

export const hasToken = () => location.hash.includes("#token=")

/** Returns the token that was appended as #token=TOKEN, if any. It leaves the address, so that nobody copies it. */
export function takeToken() {
  if (!hasToken()) return undefined
  const start = location.hash.indexOf("#token=")
  const token = new URLSearchParams(location.hash.slice(start + 1)).get("token")
  history.replaceState(null, "", location.pathname + location.hash.slice(0, start))
  return token || undefined
}
