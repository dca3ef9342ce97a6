/** Says where a handler has thrown, for the header `dead-trace`. */
import { toBytes } from "../codec.js"

const OUTER_FRAMES = 2
const INNER_FRAMES = 3
const FRAME_BYTES_MAX = 200
const FRAME = /^\s+at .*:\d+\)?$|^[^@]*@.*:\d+$/ // that of V8, or of Firefox and Safari
const OWN_FRAME = /node:internal|[/\\](lanyinglog(-mini)?|dist[/\\]mini)\.js:/

/**
 * Formats a few frames of the stack of `error`, one on a line, with the innermost last. It is empty if the thrown value
 * has no stack.
 */
export function traceOf(error: unknown): string {
  let lines: string[]
  try {
    const { stack, message } = error as Error
    lines = stack!.replace(`: ${message}\n`, "\n").split("\n") // the message may quote another stack
  } catch {
    return ""
  }
  const frames = lines.filter((line) => FRAME.test(line) && !OWN_FRAME.test(line)).reverse()
  const omitted = frames.length - OUTER_FRAMES - INNER_FRAMES
  if (omitted > 0) frames.splice(OUTER_FRAMES, omitted, "...")
  return frames.map(shortened).join("\n")
}

function shortened(frame: string): string {
  let text = frame.replace(/^\s+at /, "").slice(-FRAME_BYTES_MAX)
  while (toBytes(text).length > FRAME_BYTES_MAX) text = text.slice(1)
  return text
}
