// Stands in for one page for each token on its input, in rooms of 25. It prints a line when all are open.
import { json } from "node:stream/consumers"
import tls from "node:tls"
import { openPage } from "./classroom_page.mjs"

const [module, address] = process.argv.slice(2)
const { connect } = await import(module)
globalThis.document = {}
const context = tls.createSecureContext()
tls.createSecureContext = () => context // Node.js would make one for each connection
const waiting = (await json(process.stdin)).entries()
async function openPages() {
  for (const [number, token] of waiting)
    await openPage(await connect(address, { token: () => token, timeout: 300, closeIdle: true }), `room.${Math.floor(number / 25)}`)
}
await Promise.all(Array.from({ length: 16 }, openPages))
console.log("open")
