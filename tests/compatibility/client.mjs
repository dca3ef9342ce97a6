// Uses the JavaScript client that a node serves, and prints the names of everything that it meets.
const [file, server] = process.argv.slice(2)
const library = await import(file)
const found = { exports: Object.keys(library) }
const note = (name, object) => {
  found[name] = []
  for (let prototype = object; prototype && prototype !== Object.prototype; prototype = Object.getPrototypeOf(prototype))
    found[name].push(...Reflect.ownKeys(prototype).map((key) => key.description ?? key))
  return object
}

const client = note("Client", await library.connect(server))
note("Ack", await client.publish("js", "1", { key: "k", headers: { a: "b" }, timeout: 30 }))
await client.cancelDelayed(note("Later", await client.publishLater("js", "2", { delay: 600 })))
for await (const message of note("Subscription", client.subscribe("js", { until: "last" }))) note("Message", message)
const jobs = note("Jobs", client.work("js", "js"))
for await (const job of jobs) {
  await jobs.transaction(note("Job", job), (result) => note("Transaction", result).publish("js.done", "3"))
  break
}
await client.publish("not a topic", "4").catch((error) => note("LanyingError", error))
const table = note("Table", client.table("js"))
await table.put("key", "5")
note("Row", await table.get("key"))
for await (const _ of note("Watch", table.watch())) break
for (const name of ["Push", "Webhooks", "Audiences", "Broadcasts"]) note(name, client[name.toLowerCase()])
for (const name of ["Rooms", "Templates"]) note(name, client[name.toLowerCase()])
note("HistoryPage", await client.history("js"))
note("Presence", client.presence("js")).close()
await client.batch((batch) => note("Batch", batch).put("js", "key", "6"))
note("ClientState", client.state)
client.close()
console.log(JSON.stringify(found))
