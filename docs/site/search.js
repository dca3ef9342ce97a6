// The site's search worker. It runs the theme's, and then puts guides first, references next, and internals last.
// The theme ranks only by where the words stand, and has no setting for this. Within each rank, its order stays.
importScripts("theme-search.js")

const RANK_OF_PART = { Home: 0, Start: 0, Build: 0, Python: 0, Operate: 0, Internals: 2 } // parts of the navigation
const RANK_OF_OTHERS = 1
const QUERY = 2 // the types of the theme's messages
const RESULT = 3

const themeHandler = self.onmessage
const sendToPage = self.postMessage.bind(self)
let rankOfSection = []
let ranked = [] // all results of the newest query
let previous = Promise.resolve() // messages are answered one at a time

function askTheme(message) {
  return new Promise((resolve) => {
    self.postMessage = resolve
    themeHandler({ data: message })
  })
}

async function answer(message) {
  if (message.type !== QUERY) {
    rankOfSection = message.data.items.map((section) => RANK_OF_PART[section.path[0]] ?? RANK_OF_OTHERS)
    return askTheme(message)
  }
  const reply = await askTheme(message)
  if (reply.type !== RESULT) return reply
  const from = message.data.page?.from ?? 0
  if (from === 0) {
    const results = [...reply.data.items, ...(await laterResults(message.data, reply.data.pagination))]
    ranked = results.sort((a, b) => rankOfSection[a.id] - rankOfSection[b.id])
  }
  const items = ranked.slice(from, from + reply.data.items.length)
  return { type: RESULT, data: { ...reply.data, items } }
}

/** All results after the first page, as copies, because the theme changes a result each time that it returns it. */
async function laterResults(query, { next, total }) {
  if (!next) return []
  const reply = await askTheme({ type: QUERY, data: { ...query, page: { ...next, size: total } } })
  return structuredClone(reply.data.items)
}

self.onmessage = ({ data }) => {
  previous = previous.then(() => answer(data)).then(sendToPage, console.error)
}
