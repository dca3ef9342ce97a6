// Gets random rows with one JavaScript client, for reads_worker.py. Prints their number, the time and the CPU time.
const [library, servers, name, rows, callers, seconds] = process.argv.slice(2)
const { connect } = await import(library)
const client = await connect(servers)
const table = client.table(name)
const keys = Array.from({ length: Number(rows) }, (_, row) => `key.${String(row).padStart(9, "0")}`)

async function measure() {
  const [began, before] = [performance.now(), process.cpuUsage()]
  let count = 0
  async function getOn() {
    for (; performance.now() < began + 1000 * seconds; count++) {
      const key = keys[Math.floor(Math.random() * keys.length)]
      if ((await table.get(key, { linearizable: false }))?.key !== key) throw new Error(`a get of ${key} returned another row`)
    }
  }
  await Promise.all(Array.from({ length: Number(callers) }, getOn))
  const { user, system } = process.cpuUsage(before)
  return [count, (performance.now() - began) / 1000, (user + system) / 1e6]
}

await measure() // connects, and lets the compiler optimise
console.log(JSON.stringify(await measure()))
await client.close()
