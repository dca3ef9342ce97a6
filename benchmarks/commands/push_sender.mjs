// A plain sender for `benchmarks push`: what a program without a log reaches against the same mock.
//
// It reads one request as JSON from standard input, sends it `requests` times over HTTP/2, and prints the seconds that
// this took and its CPU time. Each body is encoded anew, and for Web Push encrypted with a new key (RFC 8291).

import crypto from "node:crypto";
import fs from "node:fs";
import http2 from "node:http2";

const { url, headers, payload, keys, ca, requests, concurrency } = JSON.parse(fs.readFileSync(0, "utf8"));
const { origin, pathname } = new URL(url);
const hmac = (key, ...parts) => crypto.createHmac("sha256", key).update(Buffer.concat(parts.map((part) => Buffer.from(part)))).digest();

function encrypt(text) {
  const [browserKey, salt] = [Buffer.from(keys.p256dh, "base64url"), crypto.randomBytes(16)];
  const server = crypto.createECDH("prime256v1");
  const serverKey = server.generateKeys();
  const secret = hmac(Buffer.from(keys.auth, "base64url"), server.computeSecret(browserKey));
  const prk = hmac(salt, hmac(secret, "WebPush: info\0", browserKey, serverKey, "\x01"));
  const derive = (name, size) => hmac(prk, `Content-Encoding: ${name}\0\x01`).subarray(0, size);
  const cipher = crypto.createCipheriv("aes-128-gcm", derive("aes128gcm", 16), derive("nonce", 12));
  const record = [cipher.update(`${text}\x02`), cipher.final(), cipher.getAuthTag()];
  return Buffer.concat([salt, Buffer.from([0, 0, 16, 0, serverKey.length]), serverKey, ...record]);
}

const post = (session) => new Promise((resolve, reject) => {
  const text = JSON.stringify(payload);
  session.request({ ":method": "POST", ":path": pathname, ...headers })
    .on("response", ({ ":status": status }) => status < 300 || reject(new Error(`the mock answered ${status}`)))
    .on("error", reject).on("close", resolve).resume().end(keys.p256dh ? encrypt(text) : text);
});

const sessions = Array.from({ length: Math.ceil(concurrency / 100) }, () => http2.connect(origin, { ca }));
const [began, cpu] = [performance.now(), process.cpuUsage()];
let left = requests;
await Promise.all(Array.from({ length: concurrency }, async (_, number) => {
  while (left-- > 0) await post(sessions[number % sessions.length]);
}));
const { user, system } = process.cpuUsage(cpu);
console.log(JSON.stringify({ s: (performance.now() - began) / 1e3, cpu_s: (user + system) / 1e6 }));
sessions.forEach((session) => session.close());
