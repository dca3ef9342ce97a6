/** UTF-8 for apps, which lack `TextEncoder` or `TextDecoder`. ECMAScript's functions for URLs do the conversion. */

/** How many bytes are converted at a time. They become the arguments of a call, of which engines allow only so many. */
const CHUNK_BYTES = 4096
/** A character beyond ASCII, or as much of one as `TextDecoder` replaces with one U+FFFD (Unicode, table 3-7). */
const SEQUENCE = new RegExp(
  [
    /([\xc2-\xdf]|\xe0[\xa0-\xbf]|[\xe1-\xec\xee\xef][\x80-\xbf]|\xed[\x80-\x9f])[\x80-\xbf]?/.source,
    /(\xf0[\x90-\xbf]|[\xf1-\xf3][\x80-\xbf]|\xf4[\x80-\x8f])[\x80-\xbf]{0,2}|[\x80-\xff]/.source,
  ].join("|"),
  "g",
)

export function toBytes(text: string): Uint8Array {
  const binary = unescape(encodeURIComponent(`${text}`.replace(/[\ud800-\udfff]/gu, "\ufffd")))
  const bytes = new Uint8Array(binary.length)
  for (let at = 0; at < bytes.length; at++) bytes[at] = binary.charCodeAt(at)
  return bytes
}

/** A string with one character for each byte. */
function binaryOf(data: Uint8Array): string {
  let binary = ""
  for (let at = 0; at < data.length; at += CHUNK_BYTES)
    binary += String.fromCharCode.apply(null, data.subarray(at, at + CHUNK_BYTES) as unknown as number[])
  return binary
}
const decode = (binary: string) => decodeURIComponent(escape(binary))
const isWhole = (sequence: string) => sequence.length === (sequence < "\xe0" ? 2 : sequence < "\xf0" ? 3 : 4)

export const toText = (data: Uint8Array): string => decode(binaryOf(data))
export function toLenientText(data: Uint8Array): string {
  const binary = binaryOf(data).replace(/^\xef\xbb\xbf/, "")
  try {
    return decode(binary)
  } catch {
    return binary.replace(SEQUENCE, (sequence) => (isWhole(sequence) ? decode(sequence) : "\ufffd"))
  }
}
