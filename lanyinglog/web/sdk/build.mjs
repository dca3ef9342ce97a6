// Makes ../lanyinglog.js, its push code, the service worker and the build for apps, which every node serves. The first
// line of each names the sources, so that a test can see without npm whether the file is up to date.
//
// dist/ gets copies of them, and the types. It is committed, because npm links a folder without building it, and a
// package can't export a file outside its folder.
import { execFileSync } from "node:child_process"
import { createHash } from "node:crypto"
import { copyFileSync, existsSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs"
import { resolve } from "node:path"
import { gzipSync } from "node:zlib"
import { build, transform } from "esbuild"
import { minify } from "terser"

const GZIP_BYTES_MAX = 55 * 1024
const MINI_BYTES_MAX = 167_000
const FOLDERS = [".", "consumer", "network", "platform", "producer", "push", "react", "stores", "tables"]

const hash = createHash("sha256")
for (const folder of FOLDERS) {
  const names = readdirSync(folder).filter((name) => name.endsWith(".ts"))
  for (const name of names.sort()) hash.update(readFileSync(`${folder}/${name}`))
}

const sources = hash.digest("hex").slice(0, 16)
const banner = `/* lanyinglog, Apache-2.0, sources ${sources} */`

/** Builds `entry` into ../`file`. An import of `other` is left to the browser, which finds it in `otherFile`. */
async function bundle(entry, file, { format = "esm", other, otherFile }) {
  const apart = {
    name: "other bundle",
    setup: ({ onResolve }) =>
      onResolve({ filter: /./ }, ({ path, resolveDir }) => {
        if (other && resolve(resolveDir, path) === resolve(other)) return { path: otherFile, external: true }
      }),
  }
  const { outputFiles } = await build({
    entryPoints: [entry],
    bundle: true,
    minify: true,
    format,
    target: "es2022",
    external: ["node:*"],
    mangleProps: /^_/, // only private names: any other may be a field of a reply, or be used by a program
    plugins: [apart],
    write: false,
  })
  // esbuild alone makes a file that is a twentieth larger.
  const options = {
    module: format === "esm",
    ecma: 2022,
    compress: { passes: 3, pure_getters: true, hoist_funs: true, lhs_constants: false },
  }
  const smaller = await minify(outputFiles[0].text, options)
  // webpack does not apply the `browser` field to these names, and no bundler can follow a computed URL.
  // The minifiers would drop a comment in the source.
  const marked = smaller.code
    .replaceAll('import("node:', 'import(/* webpackIgnore: true */"node:')
    .replaceAll("import(`", "import(/* webpackIgnore: true *//* @vite-ignore */`")
  const code = `${banner}\n${marked}\n`
  const size = gzipSync(code, { level: 9 }).length
  console.log(`${file}: ${code.length} bytes, ${size} with gzip`)
  if (size > GZIP_BYTES_MAX) throw new Error(`at most ${GZIP_BYTES_MAX} bytes are allowed`)
  for (const folder of ["..", "dist"]) writeFileSync(`${folder}/${file}`, code)
}

/** The first and last code point of each range that `pattern` matches, as `platform/platform_mini.ts` reads them. */
function rangesOf(pattern) {
  const ends = []
  for (let code = 0; code <= 0x10ffff; code++) {
    const isInside = ends.length % 2 === 1
    if (pattern.test(String.fromCodePoint(code)) !== isInside) ends.push(isInside ? code - 1 : code)
  }
  const steps = ends.map((end, at) => end - (ends[at - 1] ?? 0))
  return steps.map((step) => (Math.floor(step / 26) || "") + String.fromCharCode(97 + (step % 26))).join("")
}

/** The build for apps has `NAME_mini.ts` in place of `NAME.ts`. Bundlers get a module, and WeChat gets CommonJS. */
async function bundleMini() {
  const variants = {
    name: "variants",
    setup: ({ onResolve }) =>
      onResolve({ filter: /\.js$/ }, ({ path, resolveDir }) => {
        const variant = resolve(resolveDir, path.replace(/\.js$/, "_mini.ts"))
        return existsSync(variant) ? { path: variant } : null
      }),
  }
  const options = { minify: true, target: "es2017" }
  const { outputFiles } = await build({
    ...options,
    entryPoints: ["client.ts"],
    bundle: true,
    format: "esm",
    mangleProps: /^_/,
    define: { RANGES: JSON.stringify({ printable: rangesOf(/ |[^\p{C}\p{Z}]/u), word: rangesOf(/[\p{L}\p{N}_]/u) }) },
    plugins: [variants],
    write: false,
  })
  const smaller = await minify(outputFiles[0].text, { module: true, ecma: 2017, compress: { passes: 3 } })
  const { code } = await transform(smaller.code, {
    ...options,
    format: "cjs",
    banner: `${banner}\n"use strict";`,
  })
  console.log(`lanyinglog-mini.js: ${code.length} bytes`)
  if (code.length > MINI_BYTES_MAX) throw new Error(`at most ${MINI_BYTES_MAX} bytes are allowed`)
  writeFileSync("dist/mini.js", `${banner}\n${outputFiles[0].text}`)
  writeFileSync("../lanyinglog-mini.js", code)
}

/**
 * Builds `folder` into dist/`file`, which an application's bundler minifies. `imports` has the new name of each import
 * from outside the folder. Any other would copy a part of the client.
 */
async function bundleFolder(folder, file, { format = "esm", imports = {}, directive = "" } = {}) {
  const outside = {
    name: "outside the folder",
    setup: ({ onResolve }) =>
      onResolve({ filter: /./ }, ({ path }) => {
        if (path.startsWith("./")) return null
        if (path === "../jwt.js") return null // it has neither state nor imports, so a copy is harmless
        if (!imports[path]) throw new Error(`${folder}/ may import only types from ${path}`)
        return { path: imports[path], external: true }
      }),
  }
  await build({
    entryPoints: [`./${folder}/index.ts`],
    outfile: `dist/${file}`,
    bundle: true,
    format,
    target: "es2017",
    banner: { js: `${banner}\n${directive}` },
    plugins: [outside],
  })
}

rmSync("dist", { recursive: true, force: true })
for (const project of ["tsconfig.json", "tsconfig.mini.json"])
  execFileSync(process.execPath, ["node_modules/typescript/bin/tsc", "-p", project], { stdio: "inherit" })
writeFileSync("dist/client.d.ts", `${banner}\n${readFileSync("dist/client.d.ts", "utf8")}`)
copyFileSync("../../../LICENSE", "dist/LICENSE")

await bundle("client.ts", "lanyinglog.js", { other: "./push/bundle.js", otherFile: "./lanyinglog-push.js" })
// The push code takes `LanyingError` from the client's file. With a copy of its own, `instanceof` would fail.
await bundle("push/bundle.ts", "lanyinglog-push.js", { other: "./errors.js", otherFile: "./lanyinglog.js" })
await bundle("push/service_worker.ts", "lanyinglog-sw.js", { format: "iife" })
await bundleMini()
await bundleFolder("stores", "stores.js")
await bundleFolder("stores", "stores.cjs", { format: "cjs" })
// By the package's name, React Native gets the build for apps.
await bundleFolder("react", "react.js", {
  imports: { react: "react", "../client.js": "lanyinglog", "../stores/index.js": "./stores.js" },
  directive: '"use client";',
})
