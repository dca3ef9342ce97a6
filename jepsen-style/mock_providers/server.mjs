// Mocks of Web Push, APNs, FCM, Huawei Push Kit, `makers.mjs` and `wechat.mjs`, on loopback. `__init__.py` starts this, and describes its use.
//
// It reads its settings as one JSON line from standard input, prints its ports, and exits when that input ends.
// HTTP/2, TLS and cryptography are Node's, so none of it is shared with the code under test.

import crypto from "node:crypto";
import http from "node:http";
import http2 from "node:http2";
import readline from "node:readline";

import { answerOfMaker, mocksOfMakers } from "./makers.mjs";
import { mockOfWeChat } from "./wechat.mjs";

const input = readline.createInterface({ input: process.stdin }).on("close", () => process.exit(0));
const settings = JSON.parse(await new Promise((resolve) => input.once("line", resolve)));
const bytes = (text) => Buffer.from(text, "base64url");
const browser = crypto.createECDH("prime256v1");
browser.setPrivateKey(bytes(settings.browser_private));

let counts, records, rules, logins, connections, delayMs = 0;
const reset = () => ([counts, records, rules, logins, connections] = [{}, [], new Map(), 0, 0]);
reset();

// ------------------------------------------------------------------------------------------------------ answers
const fcmError = (code, status, errorCode) => {
  const details = errorCode && [{ "@type": "type.googleapis.com/google.firebase.fcm.v1.FcmError", errorCode }];
  return [code, { error: { code, message: "mock", status, details } }];
};
const huaweiCode = (status, code, msg = "mock") => [status, { code, msg, requestId: "1" }];
const APNS_REASONS = {
  400: "BadCollapseId BadDeviceToken BadExpirationDate BadMessageId BadPriority BadTopic DeviceTokenNotForTopic"
    + " DuplicateHeaders IdleTimeout InvalidPushType MissingDeviceToken MissingTopic PayloadEmpty TopicDisallowed",
  403: "BadCertificate BadCertificateEnvironment BadEnvironmentKeyIdInToken ExpiredProviderToken Forbidden"
    + " InvalidProviderToken MissingProviderToken UnrelatedKeyIdInToken",
  404: "BadPath", 405: "MethodNotAllowed", 410: "ExpiredToken Unregistered", 413: "PayloadTooLarge",
  429: "TooManyProviderTokenUpdates TooManyRequests", 500: "InternalServerError", 503: "ServiceUnavailable Shutdown",
};
/** For each provider, the status and body of each named answer. A bare status, such as "502", works for all. */
const ANSWERS = {
  webpush: { sent: [201] },
  apns: {
    sent: [200],
    ...Object.fromEntries(Object.entries(APNS_REASONS).flatMap(([status, reasons]) =>
      reasons.split(" ").map((reason) => [reason, [Number(status), { reason }]]))),
  },
  fcm: {
    sent: [200, { name: "projects/mock/messages/1" }],
    INVALID_ARGUMENT: fcmError(400, "INVALID_ARGUMENT", "INVALID_ARGUMENT"),
    THIRD_PARTY_AUTH_ERROR: fcmError(401, "UNAUTHENTICATED", "THIRD_PARTY_AUTH_ERROR"),
    UNAUTHENTICATED: fcmError(401, "UNAUTHENTICATED"),
    SENDER_ID_MISMATCH: fcmError(403, "PERMISSION_DENIED", "SENDER_ID_MISMATCH"),
    PERMISSION_DENIED: fcmError(403, "PERMISSION_DENIED"),
    UNREGISTERED: fcmError(404, "NOT_FOUND", "UNREGISTERED"),
    NOT_FOUND: fcmError(404, "NOT_FOUND"),
    QUOTA_EXCEEDED: fcmError(429, "RESOURCE_EXHAUSTED", "QUOTA_EXCEEDED"),
    INTERNAL: fcmError(500, "INTERNAL", "INTERNAL"),
    UNAVAILABLE: fcmError(503, "UNAVAILABLE", "UNAVAILABLE"),
  },
  huawei: {
    sent: huaweiCode(200, "80000000", "Success"),
    ...Object.fromEntries(Object.entries({
      80100001: 400, 80100003: 400, 80100004: 400, 80200001: 401, 80200005: 401, 80300002: 200, 80300008: 400,
      80300010: 400, 80300036: 401, 80300037: 200, 81000001: 500,
    }).map(([code, status]) => [code, huaweiCode(status, code)])),
  },
};

// ------------------------------------------------------------------------------------------------ authentication
const verified = new Map(); // a sender repeats its JWT, so each signature is checked once

/** The header and claims of `token`, or null if it is not signed by `key` with `algorithm`. */
function verify(token, algorithm, key, keyName = algorithm) {
  if (!verified.has(keyName + token)) {
    let found = null;
    try {
      const [head, claims, signature] = token.split(".");
      const options = {
        ES256: { dsaEncoding: "ieee-p1363" },
        PS256: { padding: crypto.constants.RSA_PKCS1_PSS_PADDING, saltLength: 32 },
      }[algorithm];
      if (crypto.verify("sha256", Buffer.from(`${head}.${claims}`), { key: key(), ...options }, bytes(signature))) {
        found = { ...JSON.parse(bytes(head)), ...JSON.parse(bytes(claims)) };
      }
    } catch {} // malformed
    verified.set(keyName + token, found?.alg === algorithm ? found : null);
  }
  return verified.get(keyName + token);
}

const bearer = (request) => /^bearer (\S+)$/i.exec(request.headers.authorization ?? "")?.[1] ?? "";
const seconds = () => Date.now() / 1000;
const pointKey = (point) => crypto.createPublicKey({
  format: "jwk",
  key: { kty: "EC", crv: "P-256", x: point.toString("base64url", 1, 33), y: point.toString("base64url", 33) },
});

function decrypt(body) {
  const [salt, serverKey, record] = [body.subarray(0, 16), body.subarray(21, 86), body.subarray(86)];
  const info = Buffer.concat([Buffer.from("WebPush: info\0"), browser.getPublicKey(), serverKey]);
  const secret = crypto.hkdfSync("sha256", browser.computeSecret(serverKey), bytes(settings.browser_auth), info, 32);
  const derive = (name, size) => Buffer.from(crypto.hkdfSync("sha256", secret, salt, `Content-Encoding: ${name}\0`, size));
  const cipher = crypto.createDecipheriv("aes-128-gcm", derive("aes128gcm", 16), derive("nonce", 12));
  cipher.setAuthTag(record.subarray(-16));
  const padded = Buffer.concat([cipher.update(record.subarray(0, -16)), cipher.final()]);
  return padded.subarray(0, padded.lastIndexOf(2));
}

// ---------------------------------------------------------------------------------------------------- providers
// Each returns the tokens, the answer for a request that the real service would refuse, and how to read the payload.
function webpush(request, body, token) {
  const { headers } = request;
  const [, jwt, key] = /^vapid t=([^,\s]+), ?k=(\S+)$/.exec(headers.authorization ?? "") ?? [];
  const claims = jwt && verify(jwt, "ES256", () => pointKey(bytes(key)), key);
  const origin = `${request.socket.encrypted ? "https" : "http"}://${headers[":authority"] ?? headers.host}`;
  const isAuthorized = claims && claims.aud === origin && claims.exp > seconds() && claims.exp < seconds() + 86400
    && /^(mailto|https):/.test(claims.sub);
  const isValid = /^\d+$/.test(headers.ttl ?? "") && headers.ttl <= 2592000 && headers["content-encoding"] === "aes128gcm"
    && /^[A-Za-z0-9]{1,32}$/.test(headers.topic ?? "none") && /^(very-low|low|normal|high)$/.test(headers.urgency ?? "low");
  const size = token.startsWith("firefox-android") // Mozilla passes it on through FCM
    ? JSON.stringify({ chid: crypto.randomUUID(), body: body.toString("base64url"), con: "aes128gcm" }).length : body.length;
  const refusal = !isAuthorized ? "401" : !isValid ? "400" : size > 4096 ? "413" : null;
  return { tokens: [token], refusal, read: () => JSON.parse(decrypt(body)), idOf: (payload) => payload.id };
}

function apns(request, body, token) {
  const { headers } = request;
  const claims = verify(bearer(request), "ES256", () => settings.apns_public);
  const refusal = [
    [request.httpVersionMajor !== 2, "505"],
    [!headers.authorization, "MissingProviderToken"],
    [claims?.kid !== settings.key_id || claims?.iss !== settings.team, "InvalidProviderToken"],
    [!(seconds() - claims?.iat < 3600), "ExpiredProviderToken"],
    [!headers["apns-topic"], "MissingTopic"],
    [headers["apns-topic"] !== settings.app, "DeviceTokenNotForTopic"],
    [!/^([0-9a-f]{2})+$/i.test(token), "BadDeviceToken"],
    [!/^(1|5|10)$/.test(headers["apns-priority"] ?? "10"), "BadPriority"],
    [headers["apns-push-type"] === "background" && headers["apns-priority"] !== "5", "BadPriority"],
    [!/^\d+$/.test(headers["apns-expiration"] ?? "0"), "BadExpirationDate"],
    [headers["apns-collapse-id"]?.length > 64, "BadCollapseId"],
    [!body.length, "PayloadEmpty"],
    [body.length > 4096, "PayloadTooLarge"],
  ].find(([applies]) => applies)?.[1];
  return { tokens: [token], refusal, read: () => JSON.parse(body), idOf: (payload) => payload.id };
}

function fcm(request, body, project) {
  const { message } = JSON.parse(body);
  const data = Object.entries(message.data ?? {});
  const apple = message.apns?.payload;
  const size = message.token?.startsWith("iphone") // FCM passes it on to APNs
    ? JSON.stringify({ ...message.data, ...apple, aps: { alert: message.notification, ...apple?.aps } })
    : [...data, ...Object.entries(message.notification ?? {})].flat().join("");
  const isValid = typeof (message.token ?? message.fid) === "string" && Buffer.byteLength(size) <= 4096
    && data.every(([key, value]) => typeof value === "string" && !/^(from$|message_type$|gcm|google)/.test(key))
    && /^\d+(\.\d+)?s$/.test(message.android?.ttl ?? "0s") && parseFloat(message.android?.ttl ?? 0) <= 2419200;
  const refusal = !bearer(request).startsWith("mock-access-") ? "UNAUTHENTICATED"
    : project !== settings.project ? "PERMISSION_DENIED" : isValid ? null : "INVALID_ARGUMENT";
  return { tokens: [message.token ?? message.fid], refusal, read: () => message, idOf: (payload) => payload.data?.id };
}

function huawei(request, body, project) {
  const { target, ...message } = JSON.parse(body);
  const claims = verify(bearer(request), "PS256", () => settings.rsa_public);
  const { notification: shown, extraData } = message.payload ?? {};
  const isSilent = request.headers["push-type"] === "6";
  const refusal = [
    [claims?.aud !== "https://oauth-login.cloud.huawei.com/oauth2/v3/token" || !claims.kid || !claims.iss, "80200001"],
    [!(claims?.exp > seconds()), "80200005"],
    [claims?.exp - seconds() > 86400, "80300036"],
    [project !== settings.project, "80300002"],
    [request.headers["push-type"] !== "0" && !isSilent, "80100001"],
    [isSilent ? typeof extraData !== "string" : !(shown?.category && shown.title && shown.body && shown.clickAction), "80100003"],
    [shown?.badge?.setNum > 99 || !/^https:/.test(shown?.image ?? "https:"), "80100003"],
    [!(message.pushOptions?.ttl > 0 && message.pushOptions.ttl <= 1296000), "80100004"],
    [Buffer.byteLength(JSON.stringify(message)) > 4096, "80300008"],
    [!(target.token.length >= 1 && target.token.length <= 1000), "80300010"],
  ].find(([applies]) => applies)?.[1];
  return { tokens: target.token, refusal, read: () => message, idOf: () => (isSilent ? JSON.parse(extraData) : shown?.clickAction?.data)?.id };
}

/** Huawei answers for many tokens at once: an answer such as "noRight" lists its tokens inside `msg`. */
function huaweiAnswer(tokens, names) {
  const forAll = names.find((name) => /^\d/.test(name));
  const illegalTokens = {};
  names.forEach((name, at) => name === "sent" || (illegalTokens[name] ??= []).push(tokens[at]));
  const failure = Object.values(illegalTokens).flat().length;
  if (forAll || !failure) return ANSWERS.huawei[forAll ?? "sent"] ?? [Number(forAll)];
  const msg = JSON.stringify({ illegalTokens, success: tokens.length - failure, failure });
  return huaweiCode(200, failure < tokens.length ? "80100000" : "80300007", msg);
}

function login(request, body) {
  const form = new URLSearchParams(body.toString());
  const claims = verify(form.get("assertion") ?? "", "RS256", () => settings.rsa_public);
  const rule = takeRule("oauth", "*");
  logins += 1;
  if (rule) return [Number(rule.answer), { error: "invalid_grant" }];
  const isValid = form.get("grant_type") === "urn:ietf:params:oauth:grant-type:jwt-bearer" && claims?.iss && claims.aud
    && claims.exp > seconds() && claims.exp - claims.iat <= 3600 && /firebase|cloud-platform/.test(claims.scope);
  if (!isValid) return [400, { error: "invalid_grant" }];
  return [200, { access_token: `mock-access-${crypto.randomUUID()}`, expires_in: 3599, token_type: "Bearer" }];
}

// ------------------------------------------------------------------------------------------------------ serving
const makers = mocksOfMakers(settings.makers);
const wechat = mockOfWeChat(settings.wechat);
const ROUTES = [
  [/^\/push\/(.+)$/, webpush], [/^\/3\/device\/(.*)$/, apns],
  [/^\/v1\/projects\/([^/]+)\/messages:send$/, fcm], [/^\/v3\/([^/]+)\/messages:send$/, huawei], ...makers.routes, wechat.route,
];

function takeRule(provider, token, isMarketing = false) {
  const key = [`${provider} ${token}`, isMarketing && `${provider} marketing`, `${provider} *`].find((candidate) => rules.has(candidate));
  const rule = rules.get(key);
  if (rule?.times && !--rule.times) rules.delete(key);
  return rule;
}

function push(request, response, body, check, parameter) {
  const provider = check.name;
  const { tokens, refusal, read, idOf, isMarketing, reply: replyOfMaker } = check(request, body, parameter);
  const chosen = tokens.map((token) => (refusal ? { answer: refusal } : takeRule(provider, token, isMarketing) ?? { answer: "sent" }));
  tokens.forEach((token, at) => {
    const { answer } = chosen[at];
    (counts[provider] ??= {})[answer] = (counts[provider][answer] ?? 0) + 1;
    if (settings.record === null || !token.startsWith(settings.record)) return;
    const time = (performance.timeOrigin + performance.now()) / 1000;
    const payload = read();
    records.push({ provider, token, answer, time, id: idOf(payload), payload, headers: request.headers });
  });
  const [{ answer, retry_after: retryAfter, timestamp = Date.now() }] = chosen;
  if (answer === "hang") return;
  if (answer === "reset") return request.stream ? request.stream.session.destroy() : request.socket.destroy();
  if (answer === "goaway") request.stream?.session.close(); // graceful: this request is still answered
  const names = chosen.map((rule) => (rule.answer === "goaway" ? "sent" : rule.answer));
  const [status, value] = replyOfMaker ? answerOfMaker(replyOfMaker, tokens, names)
    : provider === "huawei" ? huaweiAnswer(tokens, names) : ANSWERS[provider][names[0]] ?? [Number(answer)];
  const headers = retryAfter ? { "retry-after": retryAfter } : {};
  if (provider === "apns") headers["apns-id"] = request.headers["apns-id"] ?? crypto.randomUUID();
  const reply = () => send(response, status, status === 410 && value ? { ...value, timestamp } : value, headers);
  delayMs ? setTimeout(reply, delayMs) : reply();
}

function control(action, { provider, token, ...options }) {
  if (action === "answer") options.answer === "sent" ? rules.delete(`${provider} ${token}`) : rules.set(`${provider} ${token}`, options);
  if (action === "delay") delayMs = options.ms;
  if (action === "reset") reset();
  return action === "records" ? records.slice(options.start) : { counts, logins, connections };
}

function send(response, status, value, headers = {}) {
  const body = JSON.stringify(value);
  if (body) headers["content-type"] = "application/json";
  const { stream } = response;
  if (!stream) return response.writeHead(status, headers).end(body);
  if (stream.closed || stream.destroyed) return;
  // `response.end` would add an empty DATA frame, which APNs does not send and aioapns cannot read.
  stream.respond({ ":status": status, ...headers }, { endStream: !body });
  if (body) stream.end(body);
}

function serve(request, response) {
  const parts = [];
  request.on("error", () => {}).on("data", (part) => parts.push(part)).on("end", () => {
    const body = Buffer.concat(parts);
    try {
      if (request.aborted) return;
      const wechatLogin = wechat.answerLogin(request, body);
      if (wechatLogin) {
        logins += 1;
        return send(response, ...wechatLogin);
      }
      if (request.method !== "POST") return send(response, 405);
      if (request.url.startsWith("/mock/")) return send(response, 200, control(request.url.slice(6), JSON.parse(body)));
      if (request.url === "/token") return send(response, ...login(request, body));
      if (Object.hasOwn(makers.logins, request.url)) {
        logins += 1;
        return send(response, ...makers.logins[request.url](body));
      }
      const [pattern, check] = ROUTES.find(([route]) => route.test(request.url)) ?? [];
      check ? push(request, response, body, check, pattern.exec(request.url)[1]) : send(response, 404);
    } catch (error) {
      send(response, 400, { error: `the mock cannot read the request: ${error.message}` });
    }
  });
}

const secure = http2.createSecureServer({ key: settings.tls_key, cert: settings.tls_cert, allowHTTP1: true }, serve);
secure.on("secureConnection", () => (connections += 1));
const plain = http.createServer({ keepAliveTimeout: 60_000 }, serve);
const listen = (server) => new Promise((resolve) =>
  server.listen({ host: "127.0.0.1", port: 0, backlog: 4096 }, () => resolve(server.address().port)));
console.log(JSON.stringify({ https: await listen(secure), http: await listen(plain) }));
