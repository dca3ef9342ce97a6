// Evaluates an expression with a `client`, and prints its warnings and any error.
const [module, server, expression] = process.argv.slice(2)
const client = await (await import(module)).connect(server)
console.warn = console.log
try {
  await new Function("client", `return ${expression}`)(client)
} catch (error) {
  if (!error.code) throw error
  console.log("refused:", error.message)
} finally {
  await client.close()
}
