// Prints the exports of each build. Its argument maps their names to their files.
import { readFileSync } from "node:fs"
import { pathToFileURL } from "node:url"

async function load(name, file) {
  if (!name.endsWith(".js")) return import(pathToFileURL(file))
  const module = { exports: {} } // WeChat gets CommonJS
  new Function("module", "exports", readFileSync(file, "utf8"))(module, module.exports)
  return module.exports
}

for (const [name, file] of Object.entries(JSON.parse(process.argv[2])))
  for (const [exported, value] of Object.entries(await load(name, file)))
    // Only the client's own push code uses `parts`.
    if (exported !== "parts") console.log(`javascript ${name} exports ${exported} = ${typeof value}`)
