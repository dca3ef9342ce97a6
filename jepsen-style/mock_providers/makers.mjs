// Mocks of the Android channels of Xiaomi, OPPO, vivo, Honor, Meizu and Huawei, for `server.mjs`.
//
// An answer is a vendor's code for the whole request, an HTTP status from 400 to 599, or a verdict on one token:
// Xiaomi's "bad_regids", OPPO's "token.10000", vivo's "10302.STATUS", Honor's "expireTokens" and "failTokens", Meizu's
// "token.CODE", and Huawei's "illegal_tokens". docs/internals/provider-tests.md has their sources.

import crypto from "node:crypto";

const hex = (algorithm, text) => crypto.createHash(algorithm).update(text).digest("hex");
const formOf = (body) => Object.fromEntries(new URLSearchParams(body.toString()));
const isRecent = (ms) => Math.abs(Date.now() - Number(ms)) < 600_000;
const fits = (text, most) => typeof text === "string" && text.length >= 1 && text.length <= most;
const between = (number, least, most) => Number.isInteger(number) && number >= least && number <= most;
const width = (text) => text.length + (text.match(/[^\0-\x7f]/g) ?? []).length;
const first = (refusals) => refusals.find(([applies]) => applies)?.[1];
const isTtl = (text) => /^\d+s$/.test(text) && between(parseInt(text), 1, 15 * 86400);
const isIntent = (uri) => /^intent:#Intent;(?:[\w.]+=[\w.%~/-]*;)+end$/.test(uri);
const issue = (vendor) => `mock-${vendor}-${crypto.randomUUID()}`;
const isIssued = (vendor, token = "") => token.replace(/^Bearer /, "").startsWith(`mock-${vendor}-`);

/** `makers` has the app's package name, ids and secret, which all vendors share here. */
export function mocksOfMakers({ app, app_id: appId, app_key: appKey, client_id: clientId, secret }) {
  // Each returns what `server.mjs` needs of every provider, and also whether the vendor counts the message as marketing,
  // and its `reply` for a code and the tokens that have each verdict.
  const checks = {
    xiaomi(request, body) {
      const { registration_id: ids, ...form } = formOf(body);
      const tokens = ids.split(",");
      const refusal = first([
        [request.headers.authorization !== `key=${secret}`, "21301"],
        [form.restricted_package_name !== app, "22022"],
        [!fits(form.title, 49) || !fits(form.description, 127) || tokens.length > 1000, "10017"],
        [!between(Number(form.notify_id), 0, 2 ** 31 - 1) || !between(Number(form.time_to_live), 1, 14 * 86400e3), "10017"],
        [form["extra.notify_effect"] === "2" && !isIntent(form["extra.intent_uri"]), "10017"],
        [Buffer.byteLength(form.payload) > 4096, "10018"],
      ]);
      const reply = (code, { bad_regids: bad }) => (code
        ? { result: "error", code: Number(code) } : { result: "ok", code: 0, data: { id: "1", bad_regids: bad?.join(",") } });
      const idOf = () => JSON.parse(form.payload).id;
      return { tokens, refusal, read: () => form, idOf, isMarketing: !form["extra.channel_id"], reply };
    },

    oppo(request, body) {
      const form = formOf(body);
      const messages = JSON.parse(form.messages);
      const tokens = messages.map((message) => message.target_value);
      const shown = messages[0].notification;
      const refusal = first([
        [!isIssued("oppo", form.auth_token), "11"],
        [messages.some((message) => message.target_type !== 2) || messages.length > 1000, "41"],
        [!fits(shown.title, 50) || !fits(shown.content, 200) || !between(shown.off_line_ttl, 1, 259200), "41"],
        [shown.click_action_type === 4 && !shown.click_action_activity, "40"],
        [!fits(shown.action_parameters, 4096) || ![undefined, 1, 2, 16].includes(shown.notify_level), "41"],
        [new Set(messages.map((message) => message.notification.app_message_id)).size < messages.length, "32"],
      ]);
      const reply = (code, listed) => {
        const errorOf = (token) => Number(Object.keys(listed).find((name) => listed[name].includes(token))?.slice(6)) || undefined;
        const data = tokens.map((token) => ({ messageId: "1", registrationId: token, errorCode: errorOf(token) }));
        return code ? { code: Number(code), message: "mock" } : { code: 0, message: "Success", data };
      };
      const isMarketing = !shown.channel_id && [undefined, "NEWS", "CONTENT", "MARKETING", "SOCIAL"].includes(shown.category);
      return { tokens, refusal, read: () => shown, idOf: () => JSON.parse(shown.action_parameters).id, isMarketing, reply };
    },

    vivo(request, body) {
      const { regId, ...message } = JSON.parse(body);
      const custom = Object.entries(message.clientCustomMap);
      const refusal = first([
        [!isIssued("vivo", request.headers.authtoken), "10000"],
        [message.appId !== Number(appId), "10094"],
        [!between(width(message.title), 1, 40), "10056"],
        [!between(width(message.content), 1, 100), "10058"],
        [!between(message.timeToLive, 60, 7 * 86400), "10059"],
        [message.skipType === 4 && !(isIntent(message.skipContent) && fits(message.skipContent, 1024)), "10069"],
        [custom.length > 10 || custom.flat().join("").length > 1024 || custom.some(([, value]) => typeof value !== "string"), "10068"],
        [!fits(message.requestId, 64), "10353"],
      ]);
      const reply = (code) => {
        const [result, status] = (code ?? "0").split(".").map(Number);
        return { result, desc: "mock", invalidUser: status && { status, userid: regId } };
      };
      const isMarketing = message.classification !== 1;
      return { tokens: [regId], refusal, read: () => message, idOf: () => message.clientCustomMap.id, isMarketing, reply };
    },

    honor(request, body, id) {
      const { token: tokens, ...message } = JSON.parse(body);
      const shown = message.android.notification;
      const refusal = first([
        [!isIssued("honor", request.headers.authorization), "401"],
        [id !== appId, "403"],
        [!isRecent(request.headers.timestamp) || !isTtl(message.android.ttl) || tokens.length > 1000, "400"],
        [shown && !(shown.title && shown.body && (shown.clickAction.type === 3 || isIntent(shown.clickAction.intent))), "400"],
        [shown?.buttons?.length > 3 || (shown?.badge && !(shown.badge.badgeClass && between(shown.badge.setNum, 0, 99))), "400"],
        [Buffer.byteLength(JSON.stringify(message)) > 4096, "80300008"],
      ]);
      const reply = (code, listed) => (code ? { code: Number(code), message: "mock" }
        : { code: 200, message: "mock", data: { sendResult: !Object.keys(listed).length, requestId: "1", ...listed } });
      const isMarketing = shown?.importance === "LOW";
      return { tokens, refusal, read: () => message, idOf: () => JSON.parse(message.data).id, isMarketing, reply };
    },

    meizu(request, body) {
      const { sign, ...form } = formOf(body);
      const tokens = form.pushIds.split(",");
      const message = JSON.parse(form.messageJson);
      const { noticeBarInfo: shown, clickTypeInfo: click } = message;
      const refusal = first([
        [form.appId !== appId, "110000"],
        [sign !== hex("md5", Object.keys(form).sort().map((name) => `${name}=${form[name]}`).join("") + secret), "1006"],
        [!fits(shown.title, 32) || !fits(shown.content, 100) || !between(message.pushTimeInfo.validTime, 1, 72), "1005"],
        [tokens.length > 100 || !/^[\w-]{1,8}$/.test(message.advanceInfo.notifyKey) || (click.clickType === 1 && !click.activity), "1005"],
      ]);
      const reply = (code, listed) => ({
        code: code ?? "200",
        value: code ? "" : Object.fromEntries(Object.entries(listed).map(([name, some]) => [name.slice(6), some])),
      });
      return { tokens, refusal, read: () => message, idOf: () => click.parameters.id, isMarketing: shown.noticeMsgType !== 1, reply };
    },

    "huawei-android"(request, body, id) {
      const { token: tokens, ...message } = JSON.parse(body).message;
      const shown = message.android.notification;
      const refusal = first([
        [!isIssued("huawei-android", request.headers.authorization), "80200003"],
        [id !== appId, "80300002"],
        [!isTtl(message.android.ttl), "80100004"],
        [shown && !(shown.title && shown.body && (shown.click_action.type === 3 || isIntent(shown.click_action.intent))), "80100003"],
        [shown?.buttons?.length > 3 || (shown?.badge && !(shown.badge.class && between(shown.badge.set_num, 0, 99))), "80100003"],
        [Buffer.byteLength(JSON.stringify(message)) > 4096, "80300008"],
        [tokens.length > 1000, "80300010"],
      ]);
      const reply = (code, { illegal_tokens: bad = [] }) => {
        if (code || !bad.length) return { code: code ?? "80000000", msg: "mock", requestId: "1" };
        if (bad.length === tokens.length) return { code: "80300007", msg: "All the tokens are invalid" };
        return { code: "80100000", msg: JSON.stringify({ success: tokens.length - bad.length, failure: bad.length, illegal_tokens: bad }) };
      };
      const isMarketing = !message.android.category;
      return { tokens, refusal, read: () => message, idOf: () => JSON.parse(message.data).id, isMarketing, reply };
    },
  };

  const oauth = (vendor, id) => (body) => {
    const form = formOf(body);
    return form.grant_type === "client_credentials" && form.client_id === id && form.client_secret === secret
      ? [200, { access_token: issue(vendor), expires_in: 3600, token_type: "Bearer" }] : [400, { error: 1101, sub_error: 12304 }];
  };
  const logins = {
    "/server/v1/auth"(body) {
      const { app_key: key, timestamp, sign } = formOf(body);
      const code = first([[key !== appKey, 14], [!isRecent(timestamp), 19], [sign !== hex("sha256", key + timestamp + secret), 16]]);
      return [200, code ? { code } : { code: 0, data: { auth_token: issue("oppo"), create_time: Date.now() } }];
    },
    "/message/auth"(body) {
      const { appId: id, appKey: key, timestamp, sign } = JSON.parse(body);
      const result = first([
        [id !== Number(appId), 10205], [key !== appKey, 10202], [!isRecent(timestamp), 10207],
        [sign !== hex("md5", `${id}${key}${timestamp}${secret}`), 10206],
      ]);
      return [200, result ? { result } : { result: 0, authToken: issue("vivo") }];
    },
    "/auth/token": oauth("honor", clientId),
    "/oauth2/v3/token": oauth("huawei-android", appId),
  };

  const routes = [
    [/^\/v3\/message\/regid$/, checks.xiaomi], [/^\/server\/v1\/message\/notification\/unicast_batch$/, checks.oppo],
    [/^\/message\/send$/, checks.vivo], [/^\/api\/v1\/(\d+)\/sendMessage$/, checks.honor],
    [/^\/garcia\/api\/server\/push\/varnished\/pushByPushId$/, checks.meizu], [/^\/v1\/(\d+)\/messages:send$/, checks["huawei-android"]],
  ];
  return { routes, logins };
}

/** The status and body for a request whose `tokens` have the answers `names`. */
export function answerOfMaker(reply, tokens, names) {
  const code = names.find((name) => /^-?\d/.test(name));
  if (/^[45]\d\d$/.test(code)) return [Number(code)];
  const listed = {};
  names.forEach((name, at) => name === "sent" || (listed[name] ??= []).push(tokens[at]));
  return [200, reply(code, listed)];
}
