// Lists a user's notifications with the JavaScript client that a node serves, and prints the names in one of them.
const [file, server, token] = process.argv.slice(2)
const library = await import(file)

const client = await library.connect(server, { token, timeout: 60 })
const entries = await client.push.notifications({ timeout: 60 })
client.close()
// `live_services` has waited for this one. Whether the others are there depends on the pusher's progress.
const entry = entries.find(({ collapse }) => collapse === "k")
console.log(JSON.stringify({ ListedEntry: Object.keys(entry) }))
