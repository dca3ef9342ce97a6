// A user's inbox, with a button that enables Web Push. It is for trying push, and uses only the public client.
import { locale, t } from "./language.js"
import { connect } from "./lanyinglog.js"

const RECHECK_MS = 3000

const $ = (id) => document.getElementById(id)
function make(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties)
  element.append(...children) // strings become text, never markup
  return element
}
function say(sentence, advice, state = "healthy") {
  document.documentElement.dataset.state = state
  $("sentence").textContent = sentence
  $("advice").textContent = advice
}
const complain = (sentence) => (error) => say(sentence, error.message[0].toUpperCase() + error.message.slice(1), "unhealthy")

// The token is in the URL fragment, which browsers never send.
const token = new URLSearchParams(location.hash.slice(1)).get("token") ?? sessionStorage.inboxToken
if (token) sessionStorage.inboxToken = token
history.replaceState(null, "", location.pathname) // so that nobody copies it with the address
addEventListener("hashchange", () => location.reload())
const client = await connect(undefined, { token, timeout: 10 })

function showEnabled(isEnabled) {
  $("switches").hidden = false
  $("enable").hidden = isEnabled
  $("disable").hidden = !isEnabled
  if (isEnabled) say(t`Notifications are on`, t`Close this page, and send one with lanyinglog notify.`)
  else say(t`Notifications are off`, t`They appear below while this page is open. Enable them to get them when it is closed.`)
}
$("enable").onclick = () => client.push.enable().then(() => showEnabled(true), complain(t`Notifications can't be enabled`))
$("disable").onclick = () => client.push.disable().then(() => showEnabled(false), complain(t`Notifications can't be disabled`))

/** A link that reports its click. Anything but a web page, such as an app's deep link, is only reported. */
function opener(text, url, report) {
  const page = url && URL.canParse(url, location.origin) && new URL(url, location.origin)
  if (!/^https?:$/.test(page?.protocol)) return make("button", { type: "button", onclick: report }, text)
  return make("a", { href: page.href, target: "_blank", rel: "noopener noreferrer", dir: "auto", onclick: report }, text)
}

let newest = ""
function itemOf(entry) {
  const remove = (reported) => reported.then(() => item.remove(), complain(t`It can't be marked as read`))
  const time = make("p", {}, entry.time.toLocaleString(locale))
  const text = make("div", {}, make("b", { dir: "auto" }, entry.title), make("div", { dir: "auto", className: "body" }, entry.body ?? ""), time)
  const actions = [...(entry.url ? [{ title: t`Open` }] : []), ...(entry.actions ?? [])]
  const openers = actions.map(({ id, title, url }) => opener(title, url ?? entry.url, () => remove(entry.open(id))))
  if (openers.length) text.append(make("div", { className: "actions" }, ...openers))
  const confirm = make("button", { type: "button", onclick: () => remove(entry.confirm()) }, t`Mark as read`)
  const item = make("li", {}, text, confirm)
  item.dataset.id = entry.id
  if (entry.id > newest) newest = entry.id
  return item
}
$("read").onclick = () => {
  const shown = [...$("unread").children]
  client.push.markAllRead(newest).then(() => shown.forEach((item) => item.remove()), complain(t`They can't be marked as read`))
}

/**
 * Removes the shown entries that are no longer unread, again and again. The stream has no event for an entry that is
 * cancelled, replaced, or read on another device.
 */
async function dropOutdated() {
  const shown = [...$("unread").children] // what arrives meanwhile may be newer than the answer
  const ids = shown.length && !document.hidden && (await client.push.unreadIds().catch(() => null))
  for (const item of ids ? shown : []) if (!ids.includes(item.dataset.id)) item.remove()
  setTimeout(dropOutdated, RECHECK_MS)
}

function forgetToken() {
  delete sessionStorage.inboxToken
  location.reload()
}
const signOuts = new BroadcastChannel("inbox sign-outs") // each tab has its own copy of the token
signOuts.onmessage = ({ data: user }) => user === $("user").textContent && forgetToken()

$("sign-out").hidden = !token
$("sign-out").onclick = async () => {
  // Or this browser would go on getting the user's notifications. It unsubscribes even if the node refuses the token.
  await client.push.disable().catch(() => {})
  signOuts.postMessage($("user").textContent)
  forgetToken()
}

if (token) {
  dropOutdated()
  try {
    const rights = await (await fetch("v1/rights", { headers: { authorization: `Bearer ${token}` } })).json()
    $("user").textContent = rights.user ?? ""
    const worker = await navigator.serviceWorker?.getRegistration("/lanyinglog-push/")
    const isSubscribed = Boolean(await worker?.pushManager.getSubscription())
    showEnabled(false)
    if (isSubscribed) $("enable").click() // the token may be another user's, and subscriptions expire
    for await (const entry of client.push.inbox()) $("unread").prepend(itemOf(entry))
  } catch (error) {
    $("switches").hidden = true
    complain(t`The inbox can't be read`)(error)
  }
} else say(t`Whose inbox?`, t`Append #token=TOKEN to this page's URL. lanyinglog token signs one, with a key that has --push.`, "offline")
