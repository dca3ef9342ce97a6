// Makes a concurrent read for each argument: a getMany if it has commas, or else a get. Prints the result or the error
// code of each.
const [module, servers, ...reads] = process.argv.slice(2)
const client = await (await import(module)).connect(servers)
const table = client.table("t")
const get = async (key) => (await table.get(key))?.text ?? null
const getMany = async (keys) => [...(await table.getMany(keys)).keys()]
const read = (keys) => (keys.includes(",") ? getMany(keys.split(",")) : get(keys))
console.log(JSON.stringify(await Promise.all(reads.map((keys) => read(keys).catch((error) => error.code)))))
client.close()
