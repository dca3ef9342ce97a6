/** Reads the claims of a JSON Web Token, without checking them. */

const BASE64URL = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

/** The `sub` that a JSON Web Token claims, if it is one. The nodes check its signature. */
export function userOfToken(token: string): unknown {
  try {
    return JSON.parse(decodeBase64Url(token.split(".")[1])).sub
  } catch {
    return undefined
  }
}

/** Decodes base64url as UTF-8 text. Mini programs have neither `atob` nor `TextDecoder`. */
function decodeBase64Url(encoded: string): string {
  const digits = [...encoded.replace(/=+$/, "")]
  const bits = digits.map((digit) => BASE64URL.indexOf(digit).toString(2).padStart(6, "0")).join("")
  const bytes = bits.match(/.{8}/g) ?? []
  return decodeURIComponent(bytes.map((byte) => "%" + parseInt(byte, 2).toString(16).padStart(2, "0")).join(""))
}
