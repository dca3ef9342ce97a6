// Uses the client of the given file, and the push code beside it, against scripted answers. It prints what it saw.
const { connect } = await import(process.argv[3])
const failures = [
  () => Response.json({ error: "bad_token", detail: "expired" }, { status: 401 }),
  () => Promise.reject(new TypeError("Failed to fetch")),
]
globalThis.fetch = async (_url, { headers, signal }) => {
  if (failures.length) return failures.shift()()
  if (!headers.accept.startsWith("text/")) return Response.json({ unread: 1 })
  const start = (body) => {
    body.enqueue(Buffer.from('data: {"id": "1", "title": "tea"}\n\n'))
    signal.addEventListener("abort", () => body.error(signal.reason))
  }
  return new Response(new ReadableStream({ start }))
}

const client = await connect("ws://node.invalid", { token: () => "a.b.c" })
const seen = [await client.push.countUnread()]
for await (const entry of client.push.inbox()) {
  await entry.confirm()
  seen.push(entry.title)
  client.close() // this ends the loop
}
console.log(JSON.stringify(seen))
