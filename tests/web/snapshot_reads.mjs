// Reads of several pages, while a transfer is stored after the first. It prints what each read gives.
import assert from "node:assert/strict"

const { connect } = await import(process.argv[2])
const client = await connect(process.argv[3])
const table = client.table("t")
const keys = Array.from({ length: 2_100 }, (_, number) => `k${String(number).padStart(4, "0")}`)
await client.publishBatch(keys.map((key) => ({ table: "t", key, value: "100" })))

const reads = {
  async scan() {
    const rows = []
    for await (const row of table.scan("k")) rows.push(row)
    return rows
  },
  getMany: async () => [...(await table.getMany([...keys, "k0000+"])).values()],
}
for (const read of Object.values(reads)) {
  const rows = await read().catch((error) => console.log(error.code, error.message.includes("page()")))
  if (!rows) continue
  assert.deepEqual(rows.slice(0, 3).map((row) => row.key), ["k0000", "k0000+", "k0002"])
  console.log(rows.reduce((sum, row) => sum + Number(row.text), 0), rows[0].text !== "100")
}

const last = (await client.publish("a", "last")).seq
const late = client.subscribe("a", { start: last + 2 })
console.log(await late.next().catch((error) => error.code))
console.log((await late.next().catch((error) => error)).code ?? "continues")
client.close()
