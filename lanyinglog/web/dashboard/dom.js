// Builds the dashboard's elements. All external input becomes text, never markup.

export const $ = (id) => document.getElementById(id)

/**
 * `child` with escapes for control characters, if it is text. A bidirectional control in a name would reorder what follows
 * it, such as a command. Line breaks stay, and so do the joiners where emoji, Persian and Indic scripts need them.
 * Elsewhere a joiner would only make one name look like another.
 */
export const visible = (child) => (typeof child === "string" ? child.replaceAll(HIDDEN, escapeOf) : child)
const HIDDEN = /(?![\t\n\r]|(?<=[\p{sc=Arabic}\p{M}\p{ExtPict}\p{EMod}])[\u200c\u200d]|\u200d\p{M})[\p{Cc}\p{Cf}\p{Zl}\p{Zp}]/gu
export const hex = (number, digits) => number.toString(16).padStart(digits, "0")

function escapeOf(character) {
  const code = character.codePointAt(0)
  return code < 0x100 ? `\\x${hex(code, 2)}` : code < 0x10000 ? `\\u${hex(code, 4)}` : `\\U${hex(code, 8)}`
}

/** Creates an element. Strings among its children become text. */
export function make(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties)
  element.append(...children.map(visible))
  return element
}

export const drawn = new Map()

/** Re-renders `element` only if `rows` have changed, so that a text selection survives. Focus is preserved. */
export function draw(element, rows, toElements) {
  const key = JSON.stringify(rows)
  if (drawn.get(element) === key) return
  const focused = element.contains(document.activeElement) && document.activeElement
  element.replaceChildren(...rows.flatMap(toElements).map(visible))
  drawn.set(element, key)
  if (!focused || focused === element) return
  const successor = focused.isConnected ? focused : [...element.querySelectorAll("a")].find((link) => link.href === focused.href)
  if (successor) successor.focus()
  else focusNear(element)
}

/** Puts the focus on `element`, or on the nearest visible one around it, so that Tab goes on from there. */
export function focusNear(element) {
  while (element.parentElement && !element.offsetHeight) element = element.parentElement
  if (element.tabIndex < 0) element.tabIndex = -1
  element.focus({ preventScroll: true })
}

export const write = (element, text) => draw(element, [text ?? ""], String)

export const kept = new Map()

/**
 * Returns the element `name`, and creates it only the first time. It stays the same while others around it change, so
 * it can be clicked, and stays open.
 */
export function keep(name, create) {
  if (!kept.has(name)) kept.set(name, create())
  return kept.get(name)
}

export const noteRow = (columns, className, ...parts) => make("tr", { className: "more" }, make("td", { className: `left ${className}`, colSpan: columns }, ...parts))

export function onSubmit(form, act) {
  form.addEventListener("submit", (event) => {
    event.preventDefault()
    act(Object.fromEntries(new FormData(form)))
  })
}

/** Points `link` to `address`, or hides it if there is none. */
export const setLink = (link, address) => Object.assign(link, { hidden: !address, href: address || "" })
