// The console: it sends and controls broadcasts, and looks up users, through the public HTTP API. The node checks the
// rights of each request. All external input becomes text, never markup.
// Its address names a section, and may have the `search` of broadcasts, and the `user` and `notification` of a look-up.
import { fill, go, hasToken, readAddress, replaceAddress, takeToken } from "./address.js"
import { broadcastState, capOf, isTranslated, locale, reasonOf, stateName, t, variantTitle } from "./language.js"

const TIMEOUT_MS = 40_000 // longer than the 30 s that a node waits for a leader, so that its own reason arrives
const POLL_MS = 2000
const TYPING_MS = 250
const SHOWN = 10
const SEARCHED = 1000 // the most broadcasts that a node lists
const COUNTED = 100_000 // counting reads every member
const ALL = "*"
const BUTTONS_MAX = 3
const DEVICES_SHOWN = 4 // more are folded, or they would push the inbox out of sight
const PLAIN_FIELDS = ["template", "title", "body", "url", "image", "category", "badge", "sound", "ttl"]
const HOST_WITHOUT_SCHEME = /^[\p{L}\p{N}_-]+(\.[\p{L}\p{N}_-]+)+([/?#]|$)/u
const PLACEHOLDER = /\{[\p{L}\p{N}_]+\}/u

const $ = (id) => document.getElementById(id)
const fields = $("draft").elements
const zone = Intl.DateTimeFormat().resolvedOptions().timeZone
const number = (count) => count.toLocaleString(locale)
const usersOf = (count) => (count === 1 ? t`1 user` : t`${number(count)} users`)
const devicesOf = (count) => (count === 1 ? t`1 device` : t`${number(count)} devices`)
const timeOf = (seconds, dateStyle = "medium", timeStyle = "short") => new Date(1000 * seconds).toLocaleString(locale, { dateStyle, timeStyle })
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms))
const [COMMA, SEMICOLON] = [t`, `, t`; `]

function make(tag, properties, ...children) {
  const element = Object.assign(document.createElement(tag), properties)
  element.append(...children) // strings become text
  return element
}

const words = (text, className = "") => make("div", { className: `words ${className}` }, text ?? "")
const facts = (pairs) => make("dl", {}, ...pairs.flatMap(([name, value]) => [make("dt", {}, name), make("dd", { className: "words" }, value)]))
const isWebUrl = (url) => /^https?:\/\//i.test(url)
/**
 * Returns a paragraph with `url`, which is a link if it is one of the web. Other URLs stay text: a relative one belongs
 * to the app's site, and a deep link to the app.
 */
const linkTo = (url) => make("p", {}, isWebUrl(url) ? make("a", { href: url, target: "_blank", rel: "noopener noreferrer" }, url) : url)

/** Shows text or an error. What is unchanged is left alone, or a screen reader would repeat it. */
function say(element, what) {
  const text = what instanceof Error ? what.message : what
  if (element.textContent !== text) element.textContent = text
  element.classList.toggle("error", what instanceof Error)
}

/** Wraps `load` so that only its newest call reaches `show` or `fail`, since replies may overtake each other. */
function newestOnly(load, show, fail) {
  let calls = 0
  return (...given) => {
    const call = ++calls
    return load(...given).then((found) => call === calls && show(found), (error) => call === calls && fail(error))
  }
}

function afterTyping(act) {
  let timer
  return () => {
    clearTimeout(timer)
    timer = setTimeout(act, TYPING_MS)
  }
}

/** Runs `act` unless `control` is still busy. It is not disabled meanwhile, because it would lose the focus. */
async function attempt(control, status, act) {
  if (control.ariaBusy === "true") return
  control.ariaBusy = "true"
  await act().catch((error) => say(status, error))
  control.ariaBusy = "false"
}

function onSubmit(form, act) {
  form.addEventListener("submit", (event) => {
    event.preventDefault()
    act(form.elements)
  })
}

// --------------------------------------------------------------------------------------------------------- requests
let storage = {} // for this tab, unless the browser forbids it. The dashboard keeps its token there too.
try {
  storage = sessionStorage
} catch {}

/**
 * Requests `v1/` + `path`, and returns the JSON reply. An error has the node's `code`, and `isUncertain` if the request
 * may have had its effect.
 */
async function request(path, body, more = {}) {
  const headers = { ...(storage.token && { authorization: `Bearer ${storage.token}` }), ...more }
  let answer, reply
  try {
    answer = await fetch(`v1/${path}`, { method: body ? "POST" : "GET", body: JSON.stringify(body), headers, signal: AbortSignal.timeout(TIMEOUT_MS) })
    reply = await answer.json()
  } catch {
    reply = { detail: answer ? t`the reply, with status ${answer.status}, can't be read` : t`the node does not answer` }
    answer = null
  }
  if (answer?.ok) return reply
  const cause = `${reply.detail ?? t`the reply has status ${answer.status}`}`.replace(/^./, (first) => first.toUpperCase())
  const error = Object.assign(new Error(`${cause}.`), { code: reply.error, isUncertain: reply.outcome !== "definite" })
  if (answer?.status === 401 || answer?.status === 403) lock(error)
  throw error
}

const MAY_BE_SENT = t`It may have been sent. Try again without changing it, and it is not sent twice.`
const EARLIER_MAY_BE_SENT = t`An earlier attempt may have been sent: check that before you change it.`
const unansweredKeys = (path) => `unanswered keys ${path}` // their name in the storage

/**
 * Posts `body` under an idempotency key of its own. That is kept, even over a reload, until a reply says that a body is
 * stored. So the node takes the same body for a repetition until then, and for a new one afterwards.
 */
async function postOnce(path, body) {
  const name = unansweredKeys(path)
  const isRetry = name in storage
  const keys = JSON.parse(storage[name] ?? "{}")
  const key = (keys[JSON.stringify(body)] ??= crypto.getRandomValues(new Uint32Array(4)).join("-"))
  storage[name] = JSON.stringify(keys)
  try {
    const reply = await request(path, body, { "idempotency-key": key })
    delete storage[name]
    return reply
  } catch (error) {
    if (error.isUncertain) error.message += ` ${MAY_BE_SENT}`
    else if (isRetry) error.message += ` ${EARLIER_MAY_BE_SENT}`
    else delete storage[name]
    throw error
  }
}

// ------------------------------------------------------------------------------------------------------- signing in
/** Hides all but the form for a token. The draft stays, since a token may expire while it is written. */
function lock(error) {
  $("dialog").close()
  $("console").hidden = $("sections").hidden = true
  $("sign-in").hidden = false
  say($("refused"), error)
}

async function signIn(token = storage.token) {
  if (token && !/^[\w.-]+$/.test(token)) return lock(new Error(t`That is no token, which has only letters, digits, dots, - and _.`))
  if (token) storage.token = token
  $("sign-out").hidden = !token
  say($("who"), "")
  const rights = await request("rights").catch(lock)
  if (!rights) return
  const isOpen = rights.publish === null // a development cluster lets its own machine use all of push
  say($("who"), rights.user ?? (isOpen ? t`open cluster: no token needed` : ""))
  if (!rights.campaigns && !rights.admin && !isOpen) return lock(new Error(token ? t`The key of this token lacks --campaigns.` : t`You are not signed in.`))
  $("console").hidden = $("sections").hidden = false
  $("sign-in").hidden = true
  $("sign-in").reset()
  $("test").elements.user.value ||= rights.user ?? ""
  showAddress()
  loadChoices().then(() => say($("about-choices"), ""), (error) => say($("about-choices"), new Error(t`The lists to choose from are incomplete. ${error.message}`)))
}

// ------------------------------------------------------------------------------------------------------ the address
/** Shows the search and the user that the address has, and scrolls to its section. */
async function showAddress() {
  const address = location.hash
  const { view, values } = readAddress()
  const section = [...$("console").children].find((section) => section.id === view)
  $("search").value = values.search ?? ""
  fill($("lookup"), values)
  if (!section?.contains(document.activeElement)) section?.focus({ preventScroll: true })
  section?.scrollIntoView()
  await Promise.all([showBroadcasts(), lookUp(values)])
  // Until the lists have come, the page may be too short to scroll that far.
  if (location.hash === address && section?.contains(document.activeElement)) section.scrollIntoView()
}

/** Returns the values of the address with `changes`. All sections are on one page, so each keeps those of the others. */
const valuesWith = (changes) => ({ ...readAddress().values, ...changes })

// -------------------------------------------------------------------------------------------------------- the draft
let templates = new Map()
let categories = new Map()
const NO_CATEGORY = "*" // which is no category's name

async function loadChoices() {
  const load = async (kind, select) => {
    const found = new Map((await request(`push/${kind}`))[kind].map((item) => [item.name, item]))
    const chosen = select.value
    select.replaceChildren(...select.querySelectorAll(".fixed"), ...[...found.keys()].map((name) => new Option(name, name)))
    for (const option of select.options) option.selected = option.value === chosen
    return found
  }
  templates = await load("templates", fields.template)
  categories = await load("categories", fields.category)
  fields.category.required = categories.size > 0
  showArguments()
  showDraft()
  const { audiences } = await request("push/audiences")
  $("audiences").replaceChildren(...audiences.map((audience) => new Option(sizeOf(audience), audience.audience)))
}

/**
 * Loads the providers, and draws a checkbox for each. It is called only when they are needed, because the question
 * makes the pushers of a cluster without push begin their work.
 */
async function loadProviders() {
  const { providers } = await request("push/providers")
  const ticked = tickedProviders()
  $("providers").replaceChildren(...[...new Set([...Object.keys(providers), ...ticked])].sort().map((name) => providerBox(name, ticked.includes(name))))
  say($("about-providers"), $("providers").elements.length ? t`Wake only the devices of these providers. With none ticked, all are woken.` : t`No pusher has a provider.`)
}

const providerBox = (value, checked) => make("label", {}, make("input", { type: "checkbox", value, checked }), value)
const tickedProviders = () => [...$("providers").elements].filter((box) => box.checked).map((box) => box.value)
const sizeOf = ({ members, more }) => (more ? t`more than ${usersOf(members)}` : usersOf(members))
const typedArguments = () => [...$("arguments").elements].map((input) => [input.dataset.name, input.value])

function showArguments(typed = new Map(typedArguments())) {
  const labelled = (name) => {
    const placeholder = `{${name}}`
    const input = make("input", { required: true, dir: "auto", value: typed.get(name) ?? "" })
    input.dataset.name = name // as its name, it could hide another field of the form
    return make("label", {}, t`Value of ${placeholder}`, input)
  }
  const template = templates.get(fields.template.value)
  const names = template?.arguments ?? (fields.template.value ? [...typed.keys()] : []) // a restored draft comes before the templates
  $("arguments").replaceChildren(...names.map(labelled))
  const ids = Object.values(template?.languages ?? {}).flatMap(({ actions }) => Object.keys(actions ?? {}))
  $("button-ids").replaceChildren(...[...new Set(ids)].map((id) => new Option(id)))
}

/** The button in a row of the form. Undefined if the row is empty. */
function actionOf(row) {
  const [title, id, url] = [...row.elements].map((input) => input.value.trim())
  return title || id || url ? { id, title, ...(url && { url }) } : undefined
}

/** The fields of the notification, which a test and the broadcast share. */
function content() {
  const { template } = fields
  const names = [...(template.value ? [] : ["title", "body"]), "url", "image", "category", "badge", "sound"]
  const given = names.map((name) => [name, fields[name].value.trim()]).filter(([name, text]) => text && !(name === "category" && text === NO_CATEGORY))
  const lists = Object.entries({ actions: [...$("buttons").children].map(actionOf).filter(Boolean), providers: tickedProviders() })
  return {
    ...Object.fromEntries([...given, ...lists.filter(([, items]) => items.length)]),
    ...(template.value && { template: template.value, args: Object.fromEntries(typedArguments()) }),
    ...(fields.ttl.value && { ttl: Number(fields.ttl.value) }),
  }
}

const chosenAudience = () => (fields.to.value === "all" ? ALL : fields.audience.value.trim())

function keepDraft() {
  storage.draft = JSON.stringify({ audience: chosenAudience(), when: fields.when.value, at: fields.at.value, ...content(), category: fields.category.value })
}

/** Clears the draft's status, except for the doubt whether a broadcast whose reply was lost has gone out. */
function clearDraftStatus() {
  const isInDoubt = unansweredKeys("push/broadcasts") in storage
  say($("about-draft"), isInDoubt ? new Error(MAY_BE_SENT) : "")
}

/** Fills the form from a draft such as `keepDraft` saves. */
function fillDraft({ audience, args = {}, actions = [], providers = [], ...plain }) {
  $("draft").reset()
  if (audience === ALL) fields.to.value = "all"
  else fields.audience.value = audience
  for (const [name, value] of Object.entries(plain)) {
    const isMissing = fields[name].options && ![...fields[name].options].some((option) => option.value === `${value}`)
    if (isMissing) fields[name].add(new Option(name === "ttl" ? t`${value} seconds` : value, value))
    fields[name].value = value
  }
  actions.forEach(({ title, id, url = "" }, index) => [title, id, url].forEach((value, at) => ($("buttons").children[index].elements[at].value = value)))
  const offered = [...$("providers").elements].map((box) => box.value)
  $("providers").replaceChildren(...[...new Set([...offered, ...providers])].map((name) => providerBox(name, providers.includes(name))))
  $("more").open = Boolean(actions.length || providers.length || plain.badge || plain.sound || plain.ttl)
  showArguments(new Map(Object.entries(args)))
  showDraft()
}

/** Returns a warning for each part of a notification that is allowed, but is probably not meant. */
function slipsOf({ title, body, url, args = {}, actions = [] }) {
  const links = [url, ...actions.map((action) => action.url)].filter((link) => HOST_WITHOUT_SCHEME.test(link ?? ""))
  const placeholder = [title, body, url, ...Object.values(args)].join(" ").match(PLACEHOLDER)
  const slips = links.map((link) => t`The link ${link} is a path on the app's own site. Did you mean https://${link}?`)
  if (placeholder) slips.push(t`Users get ${placeholder[0]} as it is written. Only a template's placeholders are filled in, with one value for all users.`)
  return slips.map((text) => words(t`Warning: ${text}`, "error slip"))
}

function rulesOf(name) {
  if (!categories.has(name)) return name && name !== NO_CATEGORY ? t`it was never set, so it needs no consent, and only users' own quiet hours hold it` : t`consent is not checked, there is no cap, and only users' own quiet hours hold it`
  const { cap, quiet, zone, opt_in, ignore_quiet } = categories.get(name)
  const rules = [cap && t`at most ${capOf(cap)}`, quiet && t`quiet from ${quiet[0]} to ${quiet[1]} in the user's zone, or else ${zone}`, ignore_quiet && t`also in users' own quiet hours`, opt_in && t`only with consent`]
  return rules.filter(Boolean).join(SEMICOLON) || t`no cap, and only users' own quiet hours`
}

/** Any warnings, and a card for each language in which users get `notification`. */
async function cardsOf(notification) {
  if (!notification.template) return [...slipsOf(notification), card(notification, t`In every language`)]
  const template = await request(`push/templates/${notification.template}`)
  const args = new Map(Object.entries(notification.args ?? {}))
  // As `Template.render` does it. The route for previews would cost a request for each language, and has no buttons.
  const filled = (text) => text?.replace(/\{\{|\}\}|\{([^{}]+)\}/g, (found, name) => (name ? `${args.get(name) ?? ""}` || found : found[0]))
  const cards = Object.entries(template.languages).map(([language, texts]) => {
    const titles = new Map(Object.entries(texts.actions ?? {}))
    const actions = notification.actions?.map((action) => ({ ...action, title: filled(titles.get(action.id)) ?? action.title }))
    const label = language === template.default ? t`${language}, and all other languages` : language
    return card({ ...notification, title: filled(texts.title), body: filled(texts.body), actions }, label, language)
  })
  return [...slipsOf(notification), ...cards]
}

function card({ title = t`Title`, body, url, image, actions = [] }, label, language = "") {
  const failure = make("p", { className: "error" }, t`The image can't be loaded from this URL.`)
  const picture = isWebUrl(image) ? make("img", { src: image, alt: t`The notification's image`, onerror: () => picture.replaceWith(failure) }) : failure
  const texts = make("div", { lang: language }, words(title, "title"), words(body))
  const buttons = make("ul", { lang: language }, ...actions.map((action) => make("li", {}, words(action.title), action.url ? linkTo(action.url) : "")))
  return make("div", { className: "card" }, make("p", {}, label), texts, image ? picture : "", url ? linkTo(url) : "", buttons)
}

const showPreview = newestOnly(
  // Half of an image's URL would be a request to some other host.
  () => cardsOf({ ...content(), ...(document.activeElement === fields.image && { image: undefined }) }),
  (cards) => $("preview").replaceChildren(...cards),
  (error) => $("preview").replaceChildren(make("p", { className: "error" }, error.message)),
)
const showPreviewSoon = afterTyping(showPreview)

function showDraft() {
  $("for-audience").disabled = fields.to.value === "all"
  $("for-later").disabled = fields.when.value === "now"
  $("texts").disabled = Boolean(fields.template.value)
  for (const row of $("buttons").children) {
    const [title, id] = row.elements
    title.required = id.required = row.classList.toggle("used", Boolean(actionOf(row)))
  }
  // `content` trims these, and `required` would accept spaces.
  for (const input of [fields.audience, fields.title, ...$("buttons").querySelectorAll("input")]) {
    input.setCustomValidity(input.required && /^\s+$/.test(input.value) ? t`Enter more than spaces.` : "")
  }
  say($("rules"), fields.category.validity.valueMissing ? "" : t`Rules: ${rulesOf(fields.category.value)}.`)
  showPreviewSoon()
}

// ---------------------------------------------------------------------------------------------------------- sending
let lastTest = null
let lastSent = null // the id of the last broadcast from this page

const warningsOf = (reply) => (reply.coded_warnings ?? reply.warnings ?? []).map((warning) => t`Warning: ${reasonOf(warning)}.`)

async function sendTest({ user }) {
  const needed = [...$("texts").elements, ...$("arguments").elements, fields.image, ...$("buttons").querySelectorAll("input")]
  if (!needed.every((input) => input.reportValidity())) return
  lastTest = null
  say($("about-test"), t`Sending the test`)
  const name = user.value.trim()
  const reply = await postOnce("push/test", { user: name, ...content() })
  lastTest = { user: name, id: reply.id, warnings: warningsOf(reply) }
  await showTest()
}

const explain = ({ user, id }) => request(`push/why/${encodeURIComponent(id)}?${new URLSearchParams({ user })}`)

async function showTest() {
  const test = lastTest
  const why = test && (await explain(test).catch(() => null)) // the list of broadcasts reports an outage
  if (!why || test !== lastTest) return
  const hints = [
    why.summary.includes("has no device") ? t`A name must be spelt exactly, with its capitals.` : "",
    why.summary.includes("the cap of") ? t`Tests count towards the cap, so the broadcast may skip this user too. To go on testing, use another user, or no category.` : "",
  ]
  const outcome = why.steps.length ? summaryOf(why) : t`stored, and waiting for a pusher`
  say($("about-test"), [t`Test to ${test.user}: ${outcome}.`, ...hints, ...test.warnings].filter(Boolean).join(" "))
}

/**
 * Asks for confirmation. If `act` fails, the dialog stays open for another attempt. If it succeeds, the focus goes to
 * `successor`, if there is one.
 */
function confirmThen(question, particulars, label, act, successor) {
  say($("question"), question)
  $("particulars").replaceChildren(...particulars)
  say($("confirm"), label)
  say($("about-dialog"), "")
  $("confirm").onclick = () =>
    attempt($("dialog"), $("about-dialog"), async () => {
      await act()
      $("dialog").close()
      if (successor) keepFocus(successor)
      showBroadcasts()
    })
  $("dialog").showModal()
  $("particulars").scrollTop = 0
}

/** What the health checks know that would hold a broadcast up, such as that no pusher runs. */
async function obstacles() {
  const { findings } = await request("push/findings").catch(() => ({ findings: [] })) // other requests report an outage
  return findings.map((finding) => t`Warning: ${reasonOf(finding.coded)}.`).join(" ")
}

async function review() {
  const isForAll = fields.to.value === "all"
  const audience = chosenAudience()
  const at = fields.when.value === "later" ? new Date(fields.at.value) / 1000 : undefined
  if (at !== undefined && !(at > Date.now() / 1000)) throw new Error(t`Choose a time in the future. It is ${timeOf(Date.now() / 1000)} in ${zone}.`)
  const broadcast = { ...(isForAll ? { all: true } : { audience }), at, ...content() }
  say($("about-draft"), t`Counting the users`)
  const counted = request(`push/audiences/${encodeURIComponent(audience)}?most=${COUNTED}`)
  const [size, cards, warning] = await Promise.all([counted, cardsOf(broadcast), obstacles()])
  clearDraftStatus()
  const [providers, ttl] = [broadcast.providers?.join(COMMA), fields.ttl.selectedOptions[0].text]
  const category = broadcast.category ?? t`none`
  const particulars = facts([
    [t`To`, audienceName(audience)],
    [t`When`, at ? `${timeOf(at, "full", "long")} (${zone})` : t`now`], // the offset tells apart an hour that comes twice
    [t`Category`, t`${category}: ${rulesOf(broadcast.category)}`],
    [t`Devices`, providers ? t`those of ${providers}, within ${ttl}` : t`those of all providers, within ${ttl}`],
    ...[[t`Badge`, broadcast.badge], [t`Sound`, broadcast.sound]].filter(([, value]) => value),
  ])
  confirmThen(at ? t`Schedule for ${sizeOf(size)}?` : t`Send to ${sizeOf(size)}?`, [make("p", { className: "error" }, warning), particulars, ...cards], at ? t`Schedule` : t`Send now`, () => send(broadcast))
}

async function send(broadcast) {
  const reply = await postOnce("push/broadcasts", broadcast).catch((error) => {
    say($("about-draft"), error) // for when the dialog is closed
    throw error
  })
  const [{ id }, warnings] = [reply, warningsOf(reply)]
  const outcome = t`Broadcast ${id} is accepted. Its progress is under Broadcasts.`
  say($("about-draft"), warnings.length ? new Error([outcome, ...warnings].join(" ")) : outcome)
  lastSent = id
  delete storage.draft
  $("draft").reset()
  $("search").value = ""
  replaceAddress("write", valuesWith({ search: "" }))
  lastTest = null
  say($("about-test"), "")
  showArguments()
  showDraft()
}

// ---------------------------------------------------------------------------------------------- the list of broadcasts
const audienceName = (audience) => (audience === ALL ? t`all users` : audience)
const titleOf = (broadcast) => broadcast.variants.map(variantTitle).join(" / ")
const namesOf = (broadcast) => broadcast.variants.flatMap(({ template, titles = {} }) => [template, ...Object.values(titles)])
/** Puts the focus on `element`, or on the list's section if it has left the list. */
const keepFocus = (element) => (element.isConnected ? element : $("sent")).focus({ preventScroll: true })
let rows = new Map() // by id. They are updated in place, so that the focus stays on a button.

async function loadById(id) {
  try {
    return [[await request(`push/broadcasts/${id}`)], t`Times are in ${zone}.`]
  } catch (error) {
    if (!["unknown_broadcast", "bad_request"].includes(error.code)) throw error
    return [[], t`No broadcast has this id.`]
  }
}

async function loadBroadcasts() {
  const wanted = $("search").value.trim().toLowerCase()
  if (/^[0-9a-f]{16}$/.test(wanted)) return loadById(wanted)
  let { broadcasts } = await request(`push/broadcasts?count=${wanted ? SEARCHED : SHOWN}`)
  if (lastSent && !wanted) {
    // Scheduled ones come first, and may fill the list. What was just sent must be at hand, to stop it.
    const own = broadcasts.find((broadcast) => broadcast.id === lastSent) ?? (await request(`push/broadcasts/${lastSent}`))
    broadcasts = [own, ...broadcasts.filter((broadcast) => broadcast !== own)]
  }
  const found = broadcasts.filter((broadcast) => [titleOf(broadcast), ...namesOf(broadcast), audienceName(broadcast.audience), broadcast.state, broadcastState(broadcast), broadcast.id].join("\n").toLowerCase().includes(wanted))
  if (wanted) return [found.slice(0, SHOWN), t`Found ${number(found.length)} among the last ${number(broadcasts.length)}.` + (found.length > SHOWN ? t` ${SHOWN} are shown.` : "")]
  return [found, found.length ? t`Times are in ${zone}.` + (found.length >= SHOWN ? t` Search to see more.` : "") : t`None yet.`]
}

const showBroadcasts = newestOnly(
  loadBroadcasts,
  ([broadcasts, note]) => {
    say($("about-list"), note)
    rows = new Map(broadcasts.map((broadcast) => [broadcast.id, rows.get(broadcast.id) ?? broadcastRow(broadcast)]))
    for (const broadcast of broadcasts) rows.get(broadcast.id).update(broadcast)
    const items = [...rows.values()].map((row) => row.item)
    if (items.length === $("list").childElementCount && items.every((item, index) => item === $("list").children[index])) return
    const focused = document.activeElement
    $("list").replaceChildren(...items)
    keepFocus(focused)
  },
  (error) => say($("about-list"), new Error(t`The list is not current. ${error.message}`)),
)

/**
 * Shows what holds up the open broadcasts, if there are any. Without a pusher, one would just stay `scheduled` or
 * `sending`.
 */
async function showObstacles() {
  const isAnyOpen = [...rows.values()].some((row) => row.isOpen())
  say($("obstacles"), new Error(isAnyOpen ? await obstacles() : ""))
}

/** Returns a card for each of the `languages` that a broadcast has taken from its template, of which the default is first. */
function templateCards(shared, languages, { state, released }) {
  const cards = Object.entries(languages).map(([language, texts], index) => card({ ...shared, ...texts }, index ? language : t`${language}, and all other languages`, language))
  if (!cards.length) return [make("p", { className: "error" }, t`The text that it takes from its template is not known.`)]
  if (["queued", "scheduled"].includes(state)) return [...cards, make("p", {}, t`It takes the template's text when it begins.`)]
  if (!released) return cards
  return [...cards, make("p", {}, t`This is the template's text when the broadcast began. A later change reaches only users who have not been woken yet.`)]
}

/**
 * Loads what a broadcast says, and returns it as elements, so that a colleague can check it. One that the form can hold
 * may be copied there.
 */
async function contentOf(id) {
  const { audience, at, best_time, top, content, texts, state, released } = await request(`push/broadcasts/${id}`)
  const variant = async ({ title, body, url, image, actions, ...others }, index) => {
    let cards = []
    if (others.template) cards = templateCards({ url, image }, texts[index], { state, released })
    else if (!others.silent) cards = await cardsOf({ ...others, title, body, url, image, actions })
    return [...cards, facts(Object.entries(others).map(([name, value]) => [name, typeof value === "string" ? value : JSON.stringify(value)]))]
  }
  const parts = (await Promise.all(content.map(variant))).flat()
  const fits = Object.keys(content[0]).every((name) => [...PLAIN_FIELDS, "args", "actions", "providers"].includes(name))
  if (!fits || content.length > 1 || best_time || top || typeof content[0].badge === "number") return parts
  const copy = async () => {
    fillDraft({ audience, when: at ? "later" : "now", category: NO_CATEGORY, ...content[0] })
    keepDraft()
    say($("about-draft"), t`This is a copy of broadcast ${id}, which stays as it is unless you cancel it.`)
    fields.when.focus()
  }
  const ask = () => confirmThen(t`Replace the draft in the form?`, [], t`Replace`, copy)
  return [...parts, make("button", { type: "button", onclick: () => (storage.draft ? ask() : copy()) }, t`Copy to the form`)]
}

/** A folded part of the page, which gets its elements from `load` each time that it is opened. */
function folded(label, load) {
  const answer = make("div", { role: "status" })
  const details = make("details", {}, make("summary", {}, label), answer)
  const show = newestOnly(load, (parts) => answer.replaceChildren(...parts), (error) => answer.replaceChildren(make("p", { className: "error" }, error.message)))
  details.ontoggle = () => details.open && show()
  return details
}

const SKIPPED = {
  no_device: t`no device`, no_usable_device: t`no device of the chosen providers`, devices_suspended: t`all devices suspended`,
  no_consent: t`no consent`, consent_withdrawn: t`consent withdrawn`, category_off: t`category switched off`, category_refused: t`category not set`,
  cap_reached: t`cap reached`, seen: t`already seen in the app`, replaced: t`replaced by a newer one`, cancelled: t`cancelled`,
  left_audience: t`left the audience`, not_in_top: t`not in the top share`, device_removed: t`device removed`, device_suspended: t`device suspended`,
  device_taken: t`device has another user`, not_silent: t`provider takes nothing silent`, needs_template: t`provider needs a template`, other: t`other reasons`,
}

/** Returns how many users a broadcast is for, as `sizeOf` takes it. Until it has read them all, that is the `counted` audience. */
function totalOf({ members, selected }, counted) {
  if (members !== null) return { members: selected }
  return counted && { ...counted, members: Math.max(counted.members, selected) }
}

/** Says who has no outcome yet. Before a broadcast is done, most of them are only being processed. */
function waitingText({ state, waiting }) {
  if (state !== "done") return t`${number(waiting)} in progress. Do not send it again.`
  return t`${number(waiting)} waiting for the end of quiet hours, for a provider or for a retry. Do not send it again.`
}

/** The lines that say what has become of a broadcast so far. */
function resultsOf(broadcast, total) {
  if (!broadcast.released) return []
  const users = broadcast.released < total?.members ? t`${number(broadcast.released)} of ${sizeOf(total)}` : usersOf(broadcast.released)
  const share = (broadcast.opened / Math.max(broadcast.opened, broadcast.released)).toLocaleString(locale, { style: "percent", maximumFractionDigits: 1 })
  const counts = ["delivered", "failed", "expired"].filter((name) => broadcast[name]).map((name) => `${number(broadcast[name])} ${stateName(name)}`)
  const reasons = Object.entries(broadcast.skipped_by ?? { other: broadcast.skipped }).map(([code, count]) => `${SKIPPED[code] ?? code} ${number(count)}`)
  return [
    [users, t`sent to ${devicesOf(broadcast.sent)}`, ...counts, t`${number(broadcast.opened)} opened (${share} of the users)`].join(COMMA),
    broadcast.waiting && waitingText(broadcast),
    broadcast.skipped && t`${number(broadcast.skipped)} skipped: ${reasons.join(COMMA)}`,
  ].filter(Boolean)
}

function broadcastRow(first) {
  const [state, counts, failure] = [make("div", {}), make("p", { className: "words" }), make("p", { role: "alert" })]
  const progress = make("progress", { ariaLabel: t`Users reached` })
  const [pause, cancel] = [make("button", { type: "button" }), make("button", { type: "button" }, t`Cancel`)]
  const about = make("p", {}, t`To `, make("bdi", {}, audienceName(first.audience)), COMMA, timeOf(first.created), t`, id `, make("code", {}, first.id))
  const heading = words(titleOf(first), "title")
  const item = make("li", { tabIndex: -1 }, heading, about, folded(t`What it says`, () => contentOf(first.id)), state, progress, counts, pause, cancel, failure)
  const change = async (verb) => {
    update(await request(`push/broadcasts/${first.id}/${verb}`, {}))
    say(failure, "")
    showBroadcasts() // so that an older list that is on its way is not shown
  }
  const effect = make("p", {}, t`It wakes no more devices, and leaves all inboxes. That can't be undone.`)
  cancel.onclick = () => confirmThen(t`Cancel this broadcast?`, [heading.cloneNode(true), about.cloneNode(true), effect], t`Cancel broadcast`, () => change("cancel"), item)

  let counting = null
  let counted = null
  /** Counts the audience once, because a broadcast knows its size only when it has nearly ended. */
  function countAudience({ state, members, top, audience }) {
    if (members !== null || top || !["sending", "paused"].includes(state)) return
    counting ??= request(`push/audiences/${encodeURIComponent(audience)}?most=${COUNTED}`).then(
      (size) => (counted = size),
      () => (counting = null), // the next update tries again
    )
  }

  let hasWaiting = false
  function update(broadcast) {
    const focused = document.activeElement
    const total = totalOf(broadcast, counted)
    countAudience(broadcast)
    say(heading, titleOf(broadcast)) // a template may change until the broadcast begins
    const until = broadcast.waits_until && timeOf(broadcast.waits_until)
    const waiting = broadcast.state === "scheduled" ? t`scheduled for ${until}` : t`${stateName(broadcast.state)} until ${until}`
    const plan = broadcast.at > Date.now() / 1000 && ["paused", "queued"].includes(broadcast.state) ? SEMICOLON + t`scheduled for ${timeOf(broadcast.at)}` : ""
    say(state, (broadcast.state === "queued" ? t`queued: waiting for a pusher` : until ? waiting : broadcastState(broadcast)) + plan)
    Object.assign(progress, { hidden: !total?.members || total.more || broadcast.state === "done" || broadcast.state === "cancelled", max: total?.members || 1, value: broadcast.released })
    say(counts, resultsOf(broadcast, total).join("\n"))
    hasWaiting = broadcast.waiting > 0
    const [verb, label] = broadcast.state === "paused" ? ["resume", t`Resume`] : ["pause", t`Pause`]
    say(pause, label)
    pause.ariaLabel = `${label}: ${titleOf(broadcast)}`
    pause.onclick = () => attempt(item, failure, () => change(verb))
    cancel.hidden = broadcast.state === "cancelled"
    cancel.ariaLabel = `${t`Cancel`}: ${titleOf(broadcast)}`
    pause.hidden = cancel.hidden || broadcast.state === "done"
    if (focused.hidden && item.contains(focused)) keepFocus(item)
    // The form may still say that this broadcast is accepted, or that it stays as it is.
    if (broadcast.state === "cancelled" && $("about-draft").textContent.includes(broadcast.id)) clearDraftStatus()
  }
  return { item, update, isOpen: () => !pause.hidden || hasWaiting }
}

// ---------------------------------------------------------------------------------------------------------- support
async function describeUser(user, id) {
  // A mistyped id must not hide the user.
  const explained = id ? explain({ user, id }).then(explanationOf, (error) => [words(error.message, "error")]) : null
  const [{ devices, preferences, notifications, not_in_inbox }, why] = await Promise.all([request(`push/user?${new URLSearchParams({ user })}`), explained])
  const list = (items, none) => (items.length ? make("ol", {}, ...items) : make("p", {}, none))
  const deviceList = list(devices.map(deviceItem), t`None, so nothing can wake this user. A name must be spelt exactly, with its capitals.`)
  const aboutDevices = t`${devicesOf(devices.length)}, ${devices.filter((device) => device.suspended).length} of them suspended`
  return [
    ...(why ? [make("h3", {}, t`Notification ${id}`), ...why] : []),
    make("h3", {}, t`Devices of `, make("bdi", {}, user)),
    devices.length > DEVICES_SHOWN ? make("details", {}, make("summary", {}, aboutDevices), deviceList) : deviceList,
    make("h3", {}, t`Preferences`),
    preferenceFacts(preferences),
    ...(not_in_inbox.length ? [make("h3", {}, t`Not in the inbox`), list(not_in_inbox.reverse().map(missingItem))] : []),
    make("h3", {}, t`Inbox`),
    list(notifications.reverse().map((entry) => inboxItem(user, entry)), t`Empty.`),
  ]
}

const showUser = newestOnly(
  async (user, id) => (user ? describeUser(user, id) : []),
  (parts) => {
    $("user").replaceChildren(...parts)
    say($("about-user"), parts.length ? t`Times are in ${zone}.` : "")
  },
  (error) => say($("about-user"), error),
)

/** Shows `user`, or nobody if there is none. */
function lookUp({ user, notification }) {
  $("user").replaceChildren() // or one user's data could be taken for another's
  if (user) say($("about-user"), t`Looking up`)
  return showUser(user, notification)
}

function deviceItem({ id, provider, language, registered, seen, suspended }) {
  const about = make("p", {}, t`Registered ${timeOf(registered)}, last seen ${timeOf(seen)}`, t`, id `, make("code", {}, id))
  return make("li", {}, words(language ? provider + COMMA + language : provider), about, suspended ? make("p", { className: "error" }, t`Suspended: ${suspended}`) : "")
}

function preferenceFacts({ language, zone, quiet, off, consent, personalise }) {
  const consents = Object.entries(consent).map(([category, isGiven]) => `${category}: ${isGiven ? t`given` : t`withdrawn`}`)
  return facts([
    [t`Language`, language ?? t`that of each device`],
    [t`Time zone`, zone ?? t`not known`],
    [t`Quiet hours`, quiet ? t`${quiet[0]} to ${quiet[1]}` : t`those of each category`],
    [t`Switched off`, off.join(COMMA) || t`no category`],
    [t`Consent`, consents.join(COMMA) || t`none recorded`],
    [t`Personalised`, personalise ? t`yes` : t`no`],
  ])
}

function inboxItem(user, { id, title, body, url, created, read, broadcast, category }) {
  const about = make("p", {}, [timeOf(created), read ? t`read` : t`unread`, broadcast && t`broadcast`, category].filter(Boolean).join(COMMA), t`, id `, make("code", {}, id))
  const details = folded(t`Why: what became of it`, () => explain({ user, id }).then(explanationOf))
  if (title === undefined) return make("li", {}, make("p", {}, t`A personal notification. Only administrators see its text.`), about, details)
  return make("li", {}, words(title, "title"), words(body), url ? linkTo(url) : "", about, details)
}

/** Returns the item for a notification that is not in the inbox. Its text is not kept, only what was decided. */
const missingItem = (why) => make("li", {}, explanationOf(why)[0], make("p", {}, timeOf(why.created), t`, id `, make("code", {}, why.id)))

function stepOf({ status, provider, reason, coded }, isBroadcast) {
  let text = isBroadcast && status === "queued" ? t`passed on to be sent` : stateName(status)
  if (provider) text = t`${text} (${provider})`
  if (reason) text = t`${text} ${reasonOf(coded)}`
  return text
}

/**
 * Sums up what became of a notification. A node's summary is in English, so in another language it is the last decision
 * and what came of it.
 */
function summaryOf({ summary, steps, broadcast, coded_waits_for }) {
  if (!isTranslated) return summary
  const current = steps.filter((step) => step === steps.at(-1) || !["waiting", "held", "queued"].includes(step.status))
  return [...new Set(current.map((step) => stepOf(step, broadcast))), ...coded_waits_for.map(reasonOf)].join(SEMICOLON) || t`no record`
}

function explanationOf(why) {
  const [summary, usersZone] = [summaryOf(why), why.zone]
  const lines = why.steps.map((step) => [timeOf(step.at), stepOf(step, why.broadcast)])
  return [words(!isTranslated && /\d:\d\d/.test(summary) && !summary.includes("quiet hours in") ? t`${summary} (the user's time, ${usersZone})` : summary), facts(lines)]
}

// ---------------------------------------------------------------------------------------------------------- startup
say($("zone"), t`Time in ${zone}`)
for (let count = 0; count < BUTTONS_MAX; count++) $("buttons").append($("button").content.cloneNode(true))
$("more").ontoggle = () => $("more").open && loadProviders().catch((error) => say($("about-providers"), error))
$("more").addEventListener("invalid", () => ($("more").open = true), { capture: true }) // or the browser can't show what is wrong
$("draft").addEventListener("input", () => {
  clearDraftStatus() // it is about an earlier draft
  keepDraft()
  showDraft()
})
fields.template.addEventListener("change", () => showArguments())
fields.image.addEventListener("blur", showPreviewSoon)
$("search").addEventListener("input", afterTyping(showBroadcasts))
$("search").addEventListener("input", () => replaceAddress("sent", valuesWith({ search: $("search").value })))
for (const link of $("sections").children) {
  link.onclick = (event) => {
    event.preventDefault()
    go(link.dataset.section, readAddress().values)
  }
}
onSubmit($("sign-in"), ({ token }) => signIn(token.value.trim()))
onSubmit($("draft"), () => attempt($("review"), $("about-draft"), review))
onSubmit($("test"), (given) => attempt($("test"), $("about-test"), () => sendTest(given)))
onSubmit($("lookup"), ({ user, notification }) => go("support", valuesWith({ user: user.value.trim(), notification: notification.value.trim() })))
$("back").onclick = () => $("dialog").ariaBusy !== "true" && $("dialog").close()
$("dialog").oncancel = () => $("dialog").ariaBusy !== "true" // closing it would not stop the request
$("sign-out").onclick = () => {
  delete storage.token
  delete storage.draft
  location.reload()
}
// The second half of a double click would hit what the first has brought up: t`Send now`, or "Resume" after "Pause".
addEventListener("click", (event) => {
  if (event.detail < 2 || !event.target.closest("button")) return
  event.preventDefault()
  event.stopPropagation()
}, { capture: true })
addEventListener("hashchange", () => {
  if (hasToken()) signIn(takeToken())
  else if (!$("console").hidden) showAddress()
})

if (storage.draft) fillDraft(JSON.parse(storage.draft))
showDraft()
clearDraftStatus()
await signIn(takeToken())
for (let tookMs = 0; ; ) {
  await sleep(Math.max(POLL_MS, Math.min(10 * tookMs, TIMEOUT_MS))) // a search of many broadcasts must not keep a node busy
  if (document.hidden || $("console").hidden) continue
  const began = performance.now()
  await Promise.all([showBroadcasts(), showTest(), showObstacles()])
  tookMs = performance.now() - began
}
