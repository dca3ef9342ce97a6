// The language of the pages. Their sources are in English, and a catalogue has the same texts in another language.
// What comes from a node, such as findings and errors, stays in English, unless it has a code.
import zh, { reasons as zhReasons } from "./zh.js"

const LANGUAGES = { en: { name: "English", locale: "en-GB", texts: {} }, zh: { name: "中文", locale: "zh-CN", texts: zh, reasons: zhReasons } }

let storage = {} // unless the browser forbids it
try {
  storage = localStorage
} catch {}

const wanted = [storage.language, ...navigator.languages.map((tag) => tag.split("-")[0])]
const language = wanted.find((name) => Object.hasOwn(LANGUAGES, name)) ?? "en"
export const { locale } = LANGUAGES[language]
const { texts, reasons = {} } = LANGUAGES[language]
const translated = (text) => (Object.hasOwn(texts, text) ? texts[text] : text)

/** Translates a template string, as its tag. In a catalogue, {0} stands for the first value. */
export function t(parts, ...values) {
  const text = parts.reduce((all, part, index) => `${all}{${index - 1}}${part}`)
  return translated(text).replaceAll(/\{(\d)\}/g, (_, index) => values[index])
}

export const isTranslated = language !== "en"

/** Puts a category's cap, such as 2/day, into words. */
export function capOf(cap) {
  const [most, period] = cap.split("/")
  return { minute: t`${most} a minute`, hour: t`${most} an hour`, day: t`${most} a day`, week: t`${most} a week`, month: t`${most} a month` }[period] ?? cap
}

/** Translates a reason or warning that a node has given a code (push/reasons.py). Its values may be plain text. */
export function reasonOf(coded) {
  if (typeof coded === "string") return coded
  const valueOf = (name) => (name === "cap" ? capOf(coded.values.cap) : reasonOf(coded.values[name]))
  return reasons[coded.code]?.replaceAll(/\{(\w+)\}/g, (_, name) => valueOf(name)) ?? coded.text
}

const STATES = new Map(Object.entries({
  leader: t`leader`, follower: t`follower`, candidate: t`candidate`, learner: t`learner`,
  serving: t`serving`, degraded: t`degraded`, "not ready": t`not ready`,
  queued: t`queued`, scheduled: t`scheduled`, sending: t`sending`, paused: t`paused`, done: t`done`, cancelled: t`cancelled`,
  delivered: t`delivered`, opened: t`opened`, skipped: t`skipped`, failed: t`failed`, expired: t`expired`, retried: t`retried`, held: t`held`,
  sent: t`sent`, waiting: t`waiting`, trial: t`trial`, withdrawn: t`withdrawn`,
}))
/** Translates a role, state or outcome that a node has named. */
export const stateName = (state) => STATES.get(state) ?? state
/** The state of a broadcast. A node calls it done while some still wait, and a reader would take that for all sent. */
export const broadcastState = ({ state, waiting }) => (state === "done" && waiting ? t`not finished: ${waiting.toLocaleString(locale)} waiting` : stateName(state))

/** The title of a broadcast's variant. That of a template is in the page's language, if the template has it. */
export function variantTitle({ title, template, titles = {} }) {
  const tags = Object.keys(titles)
  if (template && !tags.length) return t`template ${template}`
  return titles[locale] ?? titles[tags.find((tag) => tag.split("-")[0] === language)] ?? title
}

function translate(root) {
  for (const element of root.querySelectorAll(":not(script, code, pre, [translate=no])")) {
    for (const name of ["title", "aria-label"]) if (element.hasAttribute(name)) element.setAttribute(name, translated(element.getAttribute(name)))
    for (const node of element.childNodes) if (node.nodeType === Node.TEXT_NODE) node.data = node.data.replace(node.data.trim(), translated)
    if (element.content instanceof DocumentFragment) translate(element.content)
  }
}

// This runs before a page's own script, so the document has no text of users yet.
translate(document)
document.documentElement.lang = locale
const other = Object.keys(LANGUAGES).find((name) => name !== language)
Object.assign(document.getElementById("language"), {
  textContent: LANGUAGES[other].name,
  lang: other,
  onclick() {
    storage.language = other
    location.reload()
  },
})
