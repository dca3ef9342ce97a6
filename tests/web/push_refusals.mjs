// Push requests at a server that gives a list of answers in turn. It prints what becomes of each call.
import { createServer } from "node:http"

const { connect, LanyingError } = await import(process.argv[2])
const FORBIDDEN = [403, '{"error": "forbidden", "detail": "no", "outcome": "definite"}']
const stream = (id) => [200, `data: {"id": "${id}"}\n\nevent: current\ndata: {}\n\n`]
const answers = []
const server = createServer((request, response) => {
  const [status, text] = request.url.endsWith("visits") ? [200, "{}"] : answers.shift()
  response.writeHead(status).end(text)
}).listen(0, "127.0.0.1")
await new Promise((resolve) => server.on("listening", resolve))

let isTokenLate = false
function token() {
  if (!isTokenLate) return "token"
  isTokenLate = false
  throw new LanyingError("unavailable", "the backend is restarting")
}
const { push } = await connect(`ws://127.0.0.1:${server.address().port}`, { token })
async function report(...inTurn) {
  answers.push(...inTurn)
  console.log(await push.report("1", "opened").catch((error) => `${error.code} ${error.outcome}`))
}
await report(FORBIDDEN)
await report([504, "Gateway Timeout"], FORBIDDEN)
isTokenLate = true
await report([200, "{}"])

answers.push(stream("a"), [503, "busy"], [500, "Internal Server Error"], stream("a"), stream("b"))
for await (const { id } of push.inbox()) {
  console.log(id)
  if (id === "b") process.exit()
}
