/* lanyinglog, Apache-2.0, sources 9f0bfd2e64039ed7 */

"use strict";
var __defProp = Object.defineProperty;
var __defProps = Object.defineProperties;
var __getOwnPropDesc = Object.getOwnPropertyDescriptor;
var __getOwnPropDescs = Object.getOwnPropertyDescriptors;
var __getOwnPropNames = Object.getOwnPropertyNames;
var __getOwnPropSymbols = Object.getOwnPropertySymbols;
var __hasOwnProp = Object.prototype.hasOwnProperty;
var __propIsEnum = Object.prototype.propertyIsEnumerable;
var __knownSymbol = (name, symbol) => (symbol = Symbol[name]) ? symbol : /* @__PURE__ */ Symbol.for("Symbol." + name);
var __defNormalProp = (obj, key, value) => key in obj ? __defProp(obj, key, { enumerable: true, configurable: true, writable: true, value }) : obj[key] = value;
var __spreadValues = (a, b) => {
  for (var prop in b || (b = {}))
    if (__hasOwnProp.call(b, prop))
      __defNormalProp(a, prop, b[prop]);
  if (__getOwnPropSymbols)
    for (var prop of __getOwnPropSymbols(b)) {
      if (__propIsEnum.call(b, prop))
        __defNormalProp(a, prop, b[prop]);
    }
  return a;
};
var __spreadProps = (a, b) => __defProps(a, __getOwnPropDescs(b));
var __objRest = (source, exclude) => {
  var target = {};
  for (var prop in source)
    if (__hasOwnProp.call(source, prop) && exclude.indexOf(prop) < 0)
      target[prop] = source[prop];
  if (source != null && __getOwnPropSymbols)
    for (var prop of __getOwnPropSymbols(source)) {
      if (exclude.indexOf(prop) < 0 && __propIsEnum.call(source, prop))
        target[prop] = source[prop];
    }
  return target;
};
var __export = (target, all) => {
  for (var name in all)
    __defProp(target, name, { get: all[name], enumerable: true });
};
var __copyProps = (to, from, except, desc) => {
  if (from && typeof from === "object" || typeof from === "function") {
    for (let key of __getOwnPropNames(from))
      if (!__hasOwnProp.call(to, key) && key !== except)
        __defProp(to, key, { get: () => from[key], enumerable: !(desc = __getOwnPropDesc(from, key)) || desc.enumerable });
  }
  return to;
};
var __toCommonJS = (mod) => __copyProps(__defProp({}, "__esModule", { value: true }), mod);
var __forAwait = (obj, it, method) => (it = obj[__knownSymbol("asyncIterator")]) ? it.call(obj) : (obj = obj[__knownSymbol("iterator")](), it = {}, method = (key, fn) => (fn = obj[key]) && (it[key] = (arg) => new Promise((yes, no, done) => (arg = fn.call(obj, arg), done = arg.done, Promise.resolve(arg.value).then((value) => yes({ value, done }), no)))), method("next"), method("return"), it);

// stores/index.ts
var index_exports = {};
__export(index_exports, {
  createSession: () => createSession
});
module.exports = __toCommonJS(index_exports);

// stores/errors.ts
var OUTAGE = /^(not_sent|unavailable|bad_token|unauthorized|busy|no_leader|not_leader|shutting_down|wrong_log)$/;
var GAP = /^(trimmed|rewound|unknown_log)$/;
function storeError(code, message, outcome = "definite") {
  return Object.assign(new Error(message), { code, outcome });
}
function asError(thrown) {
  var _a;
  if (thrown == null ? void 0 : thrown.message) return thrown;
  return new Error(String((_a = thrown == null ? void 0 : thrown.errMsg) != null ? _a : thrown));
}
function isGap(error) {
  var _a;
  return GAP.test((_a = error.code) != null ? _a : "");
}
function isRefusal(error) {
  var _a;
  return error.outcome === "definite" && !OUTAGE.test((_a = error.code) != null ? _a : "") && !isGap(error);
}

// stores/scope.ts
var Scope = class _Scope {
  constructor() {
    this.isEnded = false;
    this._cleanups = /* @__PURE__ */ new Set();
  }
  /** Calls `cleanup` at the end, or at once if that has passed. Returns a function that withdraws it. */
  onEnd(cleanup) {
    if (this.isEnded) cleanup();
    else this._cleanups.add(cleanup);
    return () => void this._cleanups.delete(cleanup);
  }
  /** A scope that ends with this one at the latest. */
  child() {
    const child = new _Scope();
    child.onEnd(this.onEnd(() => child.end()));
    return child;
  }
  /** Waits for `seconds`, or until the scope ends. */
  sleep(seconds) {
    const sleeping = this.child();
    const timer = setTimeout(() => sleeping.end(), 1e3 * seconds);
    sleeping.onEnd(() => clearTimeout(timer));
    return new Promise((resolve) => sleeping.onEnd(resolve));
  }
  end() {
    if (this.isEnded) return;
    this.isEnded = true;
    for (const cleanup of this._cleanups) cleanup();
    this._cleanups.clear();
  }
};

// stores/snapshots.ts
function keepUnchanged(before, after) {
  const merged = __spreadValues({}, after);
  let hasChanged = false;
  for (const part in after) {
    if (isEqual(before[part], after[part])) merged[part] = before[part];
    else hasChanged = true;
  }
  return hasChanged ? merged : before;
}
function isEqual(before, after) {
  if (before === after) return true;
  const kind = kindOf(before);
  if (kind !== kindOf(after)) return false;
  if (kind === "Date") return before.getTime() === after.getTime();
  if (kind === "Error") return before.code === after.code && before.message === after.message;
  if (kind === "Array")
    return before.length === after.length && before.every((item, at) => isEqual(item, after[at]));
  if (kind !== "Object") return false;
  const names = Object.keys(before);
  return names.length === Object.keys(after).length && names.every((name) => isEqual(before[name], after[name]));
}
function kindOf(value) {
  const kind = Object.prototype.toString.call(value).slice("[object ".length, -1);
  if (kind !== "Object") return kind;
  const prototype = Object.getPrototypeOf(value);
  return prototype && Object.getPrototypeOf(prototype) ? "Instance" : kind;
}

// stores/store.ts
var COALESCE_MS = 30;
function constantStore(snapshot) {
  return { subscribe: () => () => {
  }, getSnapshot: () => snapshot, getServerSnapshot: () => snapshot };
}
var LazyStore = class {
  constructor() {
    this.onStop = () => {
    };
    this._listeners = /* @__PURE__ */ new Set();
    this.getServerSnapshot = () => {
      var _a;
      return (_a = this._initial) != null ? _a : this._initial = this._makeSnapshot();
    };
    this.getSnapshot = () => {
      var _a;
      return (_a = this._snapshot) != null ? _a : this.getServerSnapshot();
    };
    this.subscribe = (listener) => {
      const guarded = () => {
        try {
          listener();
        } catch (error) {
          console.error("lanyinglog:", error);
        }
      };
      this._listeners.add(guarded);
      if (!this._scope) {
        this.getServerSnapshot();
        this._scope = new Scope();
        this._start(this._scope);
      }
      return () => {
        this._listeners.delete(guarded);
        setTimeout(() => this._stopIfUnused(), 0);
      };
    };
  }
  _stopIfUnused() {
    const scope = this._scope;
    if (!scope || this._listeners.size) return;
    this._scope = void 0;
    this._snapshot = void 0;
    scope.end();
    this.onStop();
  }
  _notifySoon() {
    var _a;
    (_a = this._timer) != null ? _a : this._timer = setTimeout(() => this._notify(), COALESCE_MS);
  }
  _notify() {
    clearTimeout(this._timer);
    this._timer = void 0;
    if (!this._scope) return;
    const before = this.getSnapshot();
    this._snapshot = keepUnchanged(before, this._makeSnapshot());
    if (this._snapshot === before) return;
    for (const listener of [...this._listeners]) {
      if (this._listeners.has(listener)) listener();
    }
  }
};

// jwt.ts
var BASE64URL = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
function userOfToken(token) {
  try {
    return JSON.parse(decodeBase64Url(token.split(".")[1])).sub;
  } catch (e) {
    return void 0;
  }
}
function decodeBase64Url(encoded) {
  var _a;
  const digits = [...encoded.replace(/=+$/, "")];
  const bits = digits.map((digit) => BASE64URL.indexOf(digit).toString(2).padStart(6, "0")).join("");
  const bytes = (_a = bits.match(/.{8}/g)) != null ? _a : [];
  return decodeURIComponent(bytes.map((byte) => "%" + parseInt(byte, 2).toString(16).padStart(2, "0")).join(""));
}

// stores/connection.ts
var ConnectionStore = class extends LazyStore {
  constructor(_user, _token, _connect, _onClient) {
    super();
    this._user = _user;
    this._token = _token;
    this._connect = _connect;
    this._onClient = _onClient;
    this._client = null;
    this._connectError = null;
    this._failedAttempt = null;
    this._tokenError = null;
    this._signedOut = null;
  }
  _start(scope) {
    scope.onEnd(() => {
      this._client = this._connectError = this._failedAttempt = this._tokenError = this._signedOut = null;
    });
    this.connecting = this._connect(() => this._fetchToken());
    this.connecting.then(
      (client) => this._adopt(client, scope),
      (error) => {
        this._connectError = asError(error);
        this._notifySoon();
      }
    );
  }
  _adopt(client, scope) {
    scope.onEnd(() => client.close());
    if (scope.isEnded) return;
    this._client = client;
    client.onState(() => this._notifySoon());
    client.onAttempts((failure) => {
      if (scope.isEnded) return;
      this._failedAttempt = failure != null ? failure : null;
      this._notifySoon();
    });
    this._onClient(client, scope);
    this._notifySoon();
  }
  /**
   * Calls the token function, and throws unless it returns a token of this user. To the client, such an error is an
   * outage: it keeps its calls, and asks again later.
   */
  async _fetchToken() {
    var _a;
    let token;
    try {
      token = await this._token();
      this._tokenError = null;
    } catch (error) {
      this._tokenError = asError(error);
      throw error;
    } finally {
      this._notifySoon();
    }
    if (!token) {
      this._signedOut = storeError("signed_out", `${this._user} is signed out`);
      throw this._signedOut;
    }
    if (userOfToken(token) !== this._user) {
      this._signedOut = storeError("wrong_user", `the token function has returned no token of ${this._user}`);
      throw this._signedOut;
    }
    if (this._signedOut) {
      this._signedOut = null;
      (_a = this._client) == null ? void 0 : _a.wake();
    }
    return token;
  }
  _failureOf(client) {
    const { name, cause } = client.state;
    if (name === "unauthorized") return cause;
    return cause && this._failedAttempt;
  }
  _makeSnapshot() {
    var _a;
    const client = this._client;
    if (this._connectError) return { state: "closed", error: this._connectError, client };
    if (!client) return { state: "connecting", error: null, client };
    if (this._signedOut) return { state: "unauthorized", error: this._signedOut, client };
    const { name, cause } = client.state;
    const failure = this._failureOf(client);
    const error = (_a = this._tokenError) != null ? _a : failure && storeError(failure.kind, failure.text);
    if (name === "unauthorized" && (cause == null ? void 0 : cause.kind) === "no_token") return { state: "reconnecting", error, client };
    return { state: name, error, client };
  }
};

// stores/retries.ts
var PAUSE_S = { first: 0.1, max: 1 };
async function keepTrying(scope, attempt, onError) {
  let pauseS = PAUSE_S.first;
  while (!scope.isEnded) {
    const beganAtMs = Date.now();
    try {
      await attempt();
      return;
    } catch (thrown) {
      if (scope.isEnded) return;
      const error = asError(thrown);
      onError(error);
      if (isRefusal(error)) return;
    }
    const hasWaited = Date.now() - beganAtMs > 1e3 * PAUSE_S.max;
    if (hasWaited) pauseS = PAUSE_S.first;
    await scope.sleep(pauseS * (0.5 + Math.random() / 2));
    pauseS = Math.min(2 * pauseS, PAUSE_S.max);
  }
}

// stores/feed.ts
var FeedStore = class extends LazyStore {
  constructor(_connection) {
    super();
    this._connection = _connection;
    this._error = null;
    this._retry = () => this._restart();
  }
  _start(scope) {
    scope.onEnd(this._connection.subscribe(() => {
    }));
    scope.onEnd(() => this._forget());
    this._restart();
  }
  _restart() {
    var _a;
    if (!this._scope) return;
    (_a = this._following) == null ? void 0 : _a.end();
    const following = this._following = this._scope.child();
    this._setError(null);
    void keepTrying(
      following,
      () => this._followOnce(following.child()),
      (error) => this._setError(error)
    );
  }
  async _followOnce(scope) {
    try {
      const client = await this._connection.connecting;
      if (scope.isEnded) return;
      if (client.state.name !== "closed") await this._follow(client, scope);
      if (!scope.isEnded) throw storeError("closed", "the client is closed");
    } finally {
      scope.end();
    }
  }
  _setError(error) {
    this._error = error;
    this._notifySoon();
  }
};

// stores/system_notifications.ts
async function closeSystemNotifications(ids) {
  var _a, _b, _c, _d, _e;
  if (!ids.length || typeof navigator === "undefined") return;
  try {
    for (const registration of (_b = await ((_a = navigator.serviceWorker) == null ? void 0 : _a.getRegistrations())) != null ? _b : []) {
      for (const notification of await registration.getNotifications()) {
        if (ids.includes((_e = (_d = (_c = notification.data) == null ? void 0 : _c.lanyinglog) == null ? void 0 : _d.id) != null ? _e : "")) notification.close();
      }
    }
  } catch (e) {
  }
}

// stores/inbox.ts
var INBOX_ENTRIES = 100;
var ENTRIES_MAX = 1e3;
var LIST_PAUSE_S = 0.25;
var RELISTS_MAX = 8;
var OUTAGE_S = 30;
var InboxStore = class extends FeedStore {
  constructor() {
    super(...arguments);
    this._markAllRead = () => {
      const { notifications, unread } = this.getSnapshot();
      if (!this._shown || !unread) return;
      const { client, scope } = this._shown;
      void this._call(scope, () => client.push.markAllRead(notifications[0].id));
    };
  }
  async _follow(client, scope) {
    const entries = /* @__PURE__ */ new Map();
    const reading = { client, scope, entries, isListDue: false, isListing: false, relistsLeft: 0 };
    const stream = client.push.inbox({
      timeout: OUTAGE_S,
      onCurrent: () => void this._keepListed(reading),
      onRemoved: (id) => {
        const entry = entries.get(id);
        if (entry) entries.set(id, __spreadProps(__spreadValues({}, entry), { read: true }));
        this._notifySoon();
        void this._keepListed(reading);
      }
    });
    scope.onEnd(() => stream.close());
    try {
      for (var iter = __forAwait(stream), more, temp, error; more = !(temp = await iter.next()).done; more = false) {
        const entry = temp.value;
        entries.set(entry.id, __spreadProps(__spreadValues({}, entry), { read: false }));
        if (entries.size > ENTRIES_MAX) entries.delete(entries.keys().next().value);
        const mayDisplaceRead = [...entries.values()].some((held) => held.read);
        if (mayDisplaceRead && (entry.collapse || entries.size > INBOX_ENTRIES)) void this._keepListed(reading);
        this._notifySoon();
      }
    } catch (temp) {
      error = [temp];
    } finally {
      try {
        more && (temp = iter.return) && await temp.call(iter);
      } finally {
        if (error)
          throw error[0];
      }
    }
  }
  async _keepListed(reading) {
    reading.isListDue = true;
    reading.relistsLeft = RELISTS_MAX;
    if (reading.isListing) return;
    reading.isListing = true;
    while (reading.isListDue) {
      reading.isListDue = false;
      await this._call(reading.scope, () => this._list(reading));
      await reading.scope.sleep(LIST_PAUSE_S);
    }
    reading.isListing = false;
  }
  async _list(reading) {
    const { client, scope, entries } = reading;
    const readBefore = [...entries.values()].filter((entry) => entry.read);
    const listed = await client.push.notifications();
    if (scope.isEnded) return;
    const listedIds = new Set(listed.map((entry) => entry.id));
    const goneIds = readBefore.map(({ id }) => id).filter((id) => !listedIds.has(id));
    for (const id of goneIds) entries.delete(id);
    void closeSystemNotifications(goneIds);
    for (const entry of listed) {
      if (entry.read) entries.set(entry.id, entry);
    }
    const isBehind = listed.some((entry) => {
      var _a;
      return !entry.read && ((_a = entries.get(entry.id)) == null ? void 0 : _a.read);
    });
    if (isBehind && reading.relistsLeft-- > 0) reading.isListDue = true;
    this._shown = reading;
  }
  _call(scope, call) {
    const attempt = async () => {
      await call();
      if (!scope.isEnded) this._setError(null);
    };
    return keepTrying(scope, attempt, (error) => this._setError(error));
  }
  _forget() {
    this._shown = void 0;
  }
  _makeSnapshot() {
    var _a, _b;
    const notifications = [...(_b = (_a = this._shown) == null ? void 0 : _a.entries.values()) != null ? _b : []];
    notifications.sort((entry, other) => entry.id > other.id ? -1 : 1);
    return {
      notifications,
      unread: notifications.filter((entry) => !entry.read).length,
      isLoaded: !!this._shown,
      error: this._error,
      markAllRead: this._markAllRead,
      retry: this._retry
    };
  }
};

// stores/users.ts
function escapeUser(user) {
  return encodeURIComponent(user).replace(/[^\w%-]/g, (sign) => "%" + sign.charCodeAt(0).toString(16).toUpperCase());
}
function roomOfFilter(filter) {
  if (/^[^*>\s]+\.\*$/.test(filter)) return filter.slice(0, -2);
  throw storeError("bad_request", `a room is a filter like room.7b.chat.*, whose * is the author, not ${filter}`);
}
function authorOfTopic(topic) {
  const escaped = topic.slice(topic.lastIndexOf(".") + 1);
  try {
    return decodeURIComponent(escaped);
  } catch (e) {
    return escaped;
  }
}

// stores/line.ts
var NAME_HEADER = "line-name";
function storedAt({ log, topic, seq, timestamp }) {
  return { log, topic, seq, timestamp };
}
function keyOf(topic, name) {
  return `${topic} ${name}`;
}
function lineOfMessage(message, key) {
  const { topic, text, time } = message;
  return { key, author: authorOfTopic(topic), text, time, status: "sent", isRemoving: false, error: null };
}
function newName() {
  const randomPart = () => Math.random().toString(36).slice(2);
  return Date.now().toString(36) + randomPart() + randomPart();
}

// stores/saved_lines.ts
var prefixOfUser = (user) => `lanyinglog:line ${escapeUser(user)} `;
function keysOf(storage) {
  return Array.from({ length: storage.length }, (_, index) => {
    var _a;
    return (_a = storage.key(index)) != null ? _a : "";
  });
}
function roomsOfKeys(keys, user) {
  const prefix = prefixOfUser(user);
  return new Set(keys.filter((key) => key.startsWith(prefix)).map((key) => key.split(" ")[2]));
}
var SavedLines = class {
  constructor(_storage, user, room) {
    this._storage = _storage;
    this._tab = newName();
    this._prefix = `${prefixOfUser(user)}${room} `;
  }
  /** Reads the lines from the storage, by name. It skips what is no line. */
  load() {
    const lines = /* @__PURE__ */ new Map();
    for (const key of this._keys()) {
      const [name, kind, tab] = key.split(" ");
      const value = this._read(key);
      const line = lines.get(name);
      if (!kind) {
        const parsed = parseLine(name, value);
        if (parsed) lines.set(name, parsed);
      } else if (line && kind === "stopped") {
        line.stoppedBy = parseError(value);
      } else if (line && tab !== this._tab) {
        const attemptAtMs = typeof value === "number" ? value : line.typedAtMs;
        line.othersAttemptAtMs = Math.min(line.othersAttemptAtMs, attemptAtMs);
      }
    }
    return lines;
  }
  add({ name, text, order, typedAtMs }, attempted = 0) {
    this._write(name, { text, order, typedAtMs, attempted });
  }
  addAttempt(line, atMs) {
    try {
      this._write(`${line.name} attempt ${this._tab}`, atMs);
    } catch (e) {
      this.add(line, 1);
    }
  }
  removeAttempt(name) {
    this._storage.removeItem(`${this._prefix}${name} attempt ${this._tab}`);
  }
  stop(name, { code, message, outcome }) {
    this._write(`${name} stopped`, { code, message, outcome });
  }
  /**
   * Removes all keys of the line `name`. The line itself goes first, because without its other keys it would look new.
   */
  remove(name) {
    for (const key of this._keys()) {
      if (key.split(" ")[0] === name) this._storage.removeItem(this._prefix + key);
    }
  }
  /** Returns this room's keys without the prefix. They are sorted, so that a line precedes its other keys. */
  _keys() {
    const keys = keysOf(this._storage).filter((key) => key.startsWith(this._prefix));
    return keys.map((key) => key.slice(this._prefix.length)).sort();
  }
  _read(key) {
    const text = this._storage.getItem(this._prefix + key);
    try {
      return JSON.parse(text != null ? text : "");
    } catch (e) {
      return null;
    }
  }
  _write(key, value) {
    this._storage.setItem(this._prefix + key, JSON.stringify(value));
  }
};
function parseLine(name, value) {
  const { text, order, typedAtMs, attempted } = Object(value);
  if (typeof text !== "string" || !Number.isSafeInteger(order) || !Number.isSafeInteger(typedAtMs)) return;
  return { name, text, order, typedAtMs, othersAttemptAtMs: attempted ? typedAtMs : Infinity, stoppedBy: null };
}
function parseError(value) {
  const { code, message, outcome } = Object(value);
  if (typeof message !== "string") return storeError("outcome_unknown", "the saved line is damaged", "unknown");
  return storeError(code, message, outcome === "definite" ? outcome : "unknown");
}

// stores/send_queue.ts
var UNSENT_LINES_MAX = 100;
function firstAttemptAtMs(line) {
  return Math.min(line.ownAttemptAtMs, line.othersAttemptAtMs);
}
function statusOf(line) {
  if (!line.stoppedBy) return "pending";
  if (line.stoppedBy.outcome === "unknown" || line.place === "removed") return "unknown";
  if (firstAttemptAtMs(line) < Infinity) return "unknown";
  return "failed";
}
var SendQueue = class {
  constructor(user, room, _saved) {
    this.user = user;
    this._saved = _saved;
    this.listeners = /* @__PURE__ */ new Set();
    this._lines = /* @__PURE__ */ new Map();
    /** The names of finished lines that the storage has failed to remove. */
    this._leftovers = /* @__PURE__ */ new Set();
    this._storageError = null;
    this.topic = `${room}.${escapeUser(user)}`;
  }
  get error() {
    if (this._lines.size < UNSENT_LINES_MAX) return this._storageError;
    return storeError("too_many_lines", `${UNSENT_LINES_MAX} lines are not sent yet`);
  }
  get lines() {
    return this._inOrder().map((line) => this._asShown(line));
  }
  /** The line to send next. */
  get head() {
    return this._inOrder().find((line) => !line.stoppedBy);
  }
  /** Queues a new line, and saves it. Returns false if the queue is full. */
  add(text) {
    var _a, _b;
    this.sync();
    if (this._lines.size >= UNSENT_LINES_MAX) return false;
    const line = {
      name: newName(),
      text,
      order: ((_b = (_a = this._inOrder().pop()) == null ? void 0 : _a.order) != null ? _b : 0) + 1,
      typedAtMs: Date.now(),
      ownAttemptAtMs: Infinity,
      othersAttemptAtMs: Infinity,
      stoppedBy: null,
      place: "memory",
      isTypedHere: true,
      lastError: null
    };
    const followsUnsaved = this._inOrder().some((earlier) => earlier.place === "memory" && !earlier.stoppedBy);
    this._lines.set(line.name, line);
    if (!followsUnsaved && this._tryStorage((saved) => saved.add(line))) line.place = "storage";
    return true;
  }
  /** Takes over what other tabs and earlier pages have saved. */
  sync() {
    this._tryStorage((saved) => this._merge(saved.load()));
    this._announce();
  }
  _merge(saved) {
    var _a;
    for (const line of this._lines.values()) {
      if (line.place !== "storage" || saved.has(line.name)) continue;
      const isAwaited = line.isTypedHere || this.listeners.size > 0;
      if (isAwaited && !line.stoppedBy) line.place = "removed";
      else this._lines.delete(line.name);
    }
    for (const [name, found] of saved) {
      const line = this._lines.get(name);
      if (line) {
        line.othersAttemptAtMs = found.othersAttemptAtMs;
        (_a = line.stoppedBy) != null ? _a : line.stoppedBy = found.stoppedBy;
      } else if (!this._leftovers.has(name)) {
        this._lines.set(name, __spreadProps(__spreadValues({}, found), {
          ownAttemptAtMs: Infinity,
          place: "storage",
          isTypedHere: false,
          lastError: null
        }));
      }
    }
  }
  /**
   * Records that an attempt to send `line` begins. Returns a function that withdraws this attempt, and leaves earlier
   * ones.
   */
  beginAttempt(line) {
    if (line.ownAttemptAtMs < Infinity) return () => {
    };
    line.ownAttemptAtMs = Date.now();
    this._record(line, (saved) => saved.addAttempt(line, line.ownAttemptAtMs));
    return () => {
      line.ownAttemptAtMs = Infinity;
      this._tryStorage((saved) => saved.removeAttempt(line.name));
    };
  }
  noteOutage(line, error) {
    line.lastError = error;
    this._announce();
  }
  /** Stops `line` with `error`, so that no tab sends it again. */
  stop(line, error) {
    this.sync();
    if (!this._lines.has(line.name)) return;
    line.stoppedBy = error;
    this._record(line, (saved) => saved.stop(line.name, error));
  }
  /** Removes the line with this `key`, whatever its status was, and reports it as sent, because the log has it. */
  confirm(key, at) {
    const line = this._find(key);
    if (!line) return;
    this._remove(line);
    const sent = __spreadProps(__spreadValues({}, this._asShown(line)), { status: "sent", error: null });
    for (const listener of this.listeners) listener.onSent(sent, at);
  }
  /** Removes the failed or unknown line with this `key`. It leaves a pending line, which some tab may be sending. */
  discard(key) {
    const line = this._find(key);
    if (line == null ? void 0 : line.stoppedBy) this._remove(line);
  }
  _find(key) {
    return [...this._lines.values()].find((line) => keyOf(this.topic, line.name) === key);
  }
  _remove(line) {
    this._lines.delete(line.name);
    this._unsave(line);
    if (!this._lines.size) this._storageError = null;
    this._announce();
  }
  _record(line, write) {
    if (line.place === "storage" && !this._tryStorage(write)) this._unsave(line);
  }
  _unsave(line) {
    if (line.place === "memory") return;
    line.place = "memory";
    if (!this._tryStorage((saved) => saved.remove(line.name))) this._leftovers.add(line.name);
  }
  /**
   * Calls `use` with the storage, and records its error. Returns whether there is a storage, and `use` has succeeded.
   */
  _tryStorage(use) {
    if (!this._saved) return false;
    try {
      use(this._saved);
      return true;
    } catch (error) {
      this._storageError = storeError("not_saved", `unsent lines may not survive a reload: ${asError(error).message}`);
      return false;
    }
  }
  _inOrder() {
    return [...this._lines.values()].sort(
      (line, other) => line.order - other.order || (line.name < other.name ? -1 : 1)
    );
  }
  _asShown(line) {
    var _a;
    return {
      key: keyOf(this.topic, line.name),
      author: this.user,
      text: line.text,
      time: new Date(line.typedAtMs),
      status: statusOf(line),
      isRemoving: false,
      error: (_a = line.stoppedBy) != null ? _a : line.lastError
    };
  }
  _announce() {
    for (const listener of this.listeners) listener.onChange();
  }
};

// stores/sender.ts
var NAME_LIFE_MS = 6 * 24 * 3600 * 1e3;
var ATTEMPT_S = 30;
var SEARCHED_LINES = 100;
var OTHER_TAB_S = 1;
var isTooOld = (atMs) => Math.abs(Date.now() - atMs) > NAME_LIFE_MS;
var Sender = class {
  constructor(_queue, _client, _scope) {
    this._queue = _queue;
    this._client = _client;
    this._scope = _scope;
    this._isSending = false;
    this._isScheduled = false;
  }
  /** Whether the client is retrying a name that may be forgotten. Its timeout stands still while a device sleeps. */
  get isOverdue() {
    return !!this._publishing && isTooOld(firstAttemptAtMs(this._publishing));
  }
  /** Sends until no line is pending. */
  async drain() {
    if (this._isSending) return;
    this._isSending = true;
    while (this._queue.head && !this._scope.isEnded) {
      const line = this._queue.head;
      await keepTrying(
        this._scope,
        () => this._attempt(line),
        (error) => {
          if (isRefusal(error)) this._queue.stop(line, error);
          else this._queue.noteOutage(line, error);
        }
      );
    }
    this._isSending = false;
  }
  async drainAfterOtherTab() {
    if (this._isScheduled) return;
    this._isScheduled = true;
    await this._scope.sleep(OTHER_TAB_S);
    this._isScheduled = false;
    await this.drain();
  }
  async _attempt(line) {
    if (!this._isNext(line)) return;
    if (line.place === "removed") return this._resolveRemoved(line);
    if (firstAttemptAtMs(line) < Infinity) return this._resend(line);
    return this._publish(line);
  }
  _isNext(line) {
    this._queue.sync();
    return this._queue.head === line && !this._scope.isEnded;
  }
  async _resend(line) {
    const attemptAtMs = firstAttemptAtMs(line);
    const searchedSinceMs = await this._confirmFromHistory(line);
    if (!this._isNext(line) || line.place === "removed") return;
    if (isTooOld(attemptAtMs) || attemptAtMs < searchedSinceMs)
      this._giveUp(line, "the log may have forgotten its name");
    else await this._publish(line);
  }
  /**
   * Seeks a line that was removed from the storage in the history, and gives it up if it is not there. It is never
   * resent, because the user may have seen it fail in another tab, and typed it again.
   */
  async _resolveRemoved(line) {
    await this._confirmFromHistory(line);
    if (!this._isNext(line)) return;
    await this._scope.sleep(OTHER_TAB_S);
    if (this._isNext(line)) await this._confirmFromHistory(line);
    if (this._isNext(line)) this._giveUp(line, "it was removed from the storage");
  }
  _giveUp(line, why) {
    this._queue.stop(line, storeError("outcome_unknown", `the line is not sent again, because ${why}`, "unknown"));
  }
  async _publish(line) {
    const { topic } = this._queue;
    const headers = { [NAME_HEADER]: line.name };
    const options = { identifiedBy: [], timeout: ATTEMPT_S };
    const withdrawAttempt = this._queue.beginAttempt(line);
    this._publishing = line;
    try {
      const [ack] = await this._client.publishOnce(line.name, [[topic, line.text, { headers }]], options);
      this._queue.confirm(keyOf(topic, line.name), storedAt(__spreadProps(__spreadValues({}, ack), { topic })));
    } catch (error) {
      if (asError(error).outcome === "definite") withdrawAttempt();
      throw error;
    } finally {
      this._publishing = void 0;
    }
  }
  /** Confirms `line` if it is among the user's newest. Returns the time before which it may yet be, if any. */
  async _confirmFromHistory(line) {
    const { topic } = this._queue;
    let before = null;
    let limit2 = SEARCHED_LINES;
    for (; ; ) {
      const page = await this._client.history(topic, { limit: limit2, before });
      const stored = page.messages.find((message) => message.headers[NAME_HEADER] === line.name);
      if (stored) this._queue.confirm(keyOf(topic, line.name), storedAt(stored));
      if (stored || !page.more) return -Infinity;
      limit2 -= page.messages.length;
      if (!limit2) return page.messages[0].time.getTime();
      before = page.before;
    }
  }
};

// stores/outbox.ts
var Outbox = class {
  constructor(_user, _storage) {
    this._user = _user;
    this._storage = _storage;
    this._queues = /* @__PURE__ */ new Map();
    this._senders = /* @__PURE__ */ new Map();
    this._onOtherTab = ({ key }) => {
      var _a;
      for (const room of roomsOfKeys([key != null ? key : ""], this._user)) {
        this.queueOf(room).sync();
        void ((_a = this._senderOf(room)) == null ? void 0 : _a.drainAfterOtherTab());
      }
    };
  }
  get hasOverdueAttempt() {
    return [...this._senders.values()].some((sender) => sender.isOverdue);
  }
  queueOf(room) {
    if (!this._queues.has(room)) {
      const saved = this._storage && new SavedLines(this._storage, this._user, room);
      this._queues.set(room, new SendQueue(this._user, room, saved));
    }
    return this._queues.get(room);
  }
  /** Sends what waits for `room`, here or in the storage. */
  drain(room) {
    var _a;
    this.queueOf(room).sync();
    void ((_a = this._senderOf(room)) == null ? void 0 : _a.drain());
  }
  start(client, scope) {
    var _a;
    this._sending = { client, scope };
    scope.onEnd(() => {
      this._sending = void 0;
      this._senders.clear();
    });
    for (const room of /* @__PURE__ */ new Set([...this._queues.keys(), ...this._savedRooms()])) this.drain(room);
    if (this._storage && typeof window !== "undefined") {
      (_a = window == null ? void 0 : window.addEventListener) == null ? void 0 : _a.call(window, "storage", this._onOtherTab);
      scope.onEnd(() => {
        var _a2;
        return (_a2 = window == null ? void 0 : window.removeEventListener) == null ? void 0 : _a2.call(window, "storage", this._onOtherTab);
      });
    }
  }
  _savedRooms() {
    if (!this._storage) return [];
    try {
      return roomsOfKeys(keysOf(this._storage), this._user);
    } catch (e) {
      return [];
    }
  }
  _senderOf(room) {
    if (this._sending && !this._senders.has(room))
      this._senders.set(room, new Sender(this.queueOf(room), this._sending.client, this._sending.scope));
    return this._senders.get(room);
  }
};

// stores/presence.ts
var PresenceStore = class extends FeedStore {
  constructor(connection, _filter) {
    super(connection);
    this._filter = _filter;
  }
  async _follow(client, scope) {
    const presence = this._presence = client.presence(this._filter, { timeout: Infinity });
    scope.onEnd(() => {
      presence.close();
      this._forget();
    });
    this._setError(null);
    try {
      for (var iter = __forAwait(presence), more, temp, error; more = !(temp = await iter.next()).done; more = false) {
        const _change = temp.value;
        this._notifySoon();
      }
    } catch (temp) {
      error = [temp];
    } finally {
      try {
        more && (temp = iter.return) && await temp.call(iter);
      } finally {
        if (error)
          throw error[0];
      }
    }
  }
  _forget() {
    this._presence = void 0;
  }
  _makeSnapshot() {
    var _a, _b, _c, _d;
    const users = [...(_b = (_a = this._presence) == null ? void 0 : _a.users) != null ? _b : []].sort();
    return { users, count: (_d = (_c = this._presence) == null ? void 0 : _c.count) != null ? _d : 0, error: this._error, retry: this._retry };
  }
};

// stores/read_marks.ts
var TABLE = "last-read";
var SAVE_PAUSE_S = 2;
var EXACT_KEY = /* @__PURE__ */ Symbol.for("exactKey");
function laterOf(row, mark) {
  if (row && /^\d+$/.test(row.text) && BigInt(row.text) > mark) return BigInt(row.text);
  return mark;
}
var ReadMarks = class {
  constructor(connection, _user) {
    this.connection = connection;
    this._user = _user;
    this._held = /* @__PURE__ */ new Map();
  }
  /** Returns the store with the mark of `room`. The caller must subscribe to it at once. */
  of(room) {
    if (!this._held.has(room)) {
      const mark = new ReadMark(this, `${escapeUser(this._user)}.${room}`);
      mark.onStop = () => {
        if (!mark.isSaving) this._held.delete(room);
      };
      this._held.set(room, mark);
    }
    return this._held.get(room);
  }
};
var ReadMark = class extends FeedStore {
  constructor(_marks, _key) {
    super(_marks.connection);
    this._marks = _marks;
    this._key = _key;
    this.isSaving = false;
    this._isUnsaved = false;
    this._saveError = null;
  }
  async _follow(client, scope) {
    const watch = client.table(TABLE).watch(this._key, { timeout: Infinity, [EXACT_KEY]: true });
    scope.onEnd(() => watch.close());
    let current = null;
    try {
      for (var iter = __forAwait(watch.current()), more, temp, error; more = !(temp = await iter.next()).done; more = false) {
        const row = temp.value;
        if (row.key === this._key) current = row;
      }
    } catch (temp) {
      error = [temp];
    } finally {
      try {
        more && (temp = iter.return) && await temp.call(iter);
      } finally {
        if (error)
          throw error[0];
      }
    }
    if (scope.isEnded) return;
    this._setRow(current);
    this._setError(null);
    try {
      for (var iter2 = __forAwait(watch), more2, temp2, error2; more2 = !(temp2 = await iter2.next()).done; more2 = false) {
        const row = temp2.value;
        if (row.key === this._key) this._setRow(row);
      }
    } catch (temp2) {
      error2 = [temp2];
    } finally {
      try {
        more2 && (temp2 = iter2.return) && await temp2.call(iter2);
      } finally {
        if (error2)
          throw error2[0];
      }
    }
  }
  _setRow(row) {
    this._row = (row == null ? void 0 : row.deleted) ? null : row;
    this._notifySoon();
  }
  /** Repeats what has failed. */
  retry() {
    if (this._error) this._restart();
    if (this._saveError) {
      this._saveError = null;
      this.advance(this._local);
    }
  }
  advance(mark) {
    this._local = mark;
    this._isUnsaved = true;
    const { saving } = this._marks;
    if (saving && !this.isSaving) void this._save(saving.client, saving.scope);
    this._notify();
  }
  async _save(client, scope) {
    this.isSaving = true;
    const write = async () => {
      const mark = this._local;
      await client.table(TABLE).update(this._key, (row) => String(laterOf(row, mark)));
      this._setSaveError(null);
    };
    while (this._isUnsaved) {
      this._isUnsaved = false;
      await keepTrying(scope, write, (error) => this._setSaveError(error));
      await scope.sleep(SAVE_PAUSE_S);
    }
    this.isSaving = false;
    if (!this._scope) this.onStop();
  }
  _setSaveError(error) {
    this._saveError = error;
    this._notifySoon();
  }
  _forget() {
    this._row = void 0;
  }
  _makeSnapshot() {
    var _a, _b;
    const error = (_a = this._error) != null ? _a : this._saveError;
    const isRefused = this._error && isRefusal(this._error);
    if (this._row === void 0 && !isRefused) return { mark: this._local, error };
    return { mark: laterOf(this._row, (_b = this._local) != null ? _b : BigInt(0)), error };
  }
};

// stores/timeline.ts
var DELETED_PREFIX = "$sys.deleted.";
var NEW_LINES_MAX = 1e3;
var LINES_MAX = 1e4;
var UNREAD_MAX = 100;
var idOf = ({ log, topic, seq }) => `${log} ${topic} ${seq}`;
function limit(remembered) {
  if (remembered.size > LINES_MAX) remembered.delete(remembered.keys().next().value);
}
var Timeline = class {
  constructor() {
    /** The position to pass as `before` to `history`, for the lines before these. It is null if there are none. */
    this.before = null;
    this._entries = [];
    this._byKey = /* @__PURE__ */ new Map();
    this._capacity = NEW_LINES_MAX;
    /** The ids of the latest deleted messages. A page of older lines, or an ack, may be under way with one of them. */
    this._deleted = /* @__PURE__ */ new Set();
    /** The latest lines that have arrived and were deleted, by key. The queue may not have noticed their arrival yet. */
    this._dropped = /* @__PURE__ */ new Map();
    /** The seq at which the subscription has begun. */
    this._startSeq = 0;
  }
  /** Takes the newest page of history, and its `next`, which is like `16@3f2a91c0` or `chat:16@3f2a91c0`. */
  begin(page) {
    var _a, _b, _c;
    this._startSeq = Number((_b = (_a = /(?:^|:)(\d+)/.exec(page.next)) == null ? void 0 : _a[1]) != null ? _b : 0);
    this._newest = (_c = page.messages[page.messages.length - 1]) == null ? void 0 : _c.timestamp;
    this.prepend(page);
  }
  get lines() {
    return this._entries.map((entry) => entry.line);
  }
  /** How many older lines may be loaded. */
  get olderLinesMax() {
    if (this.before === null) return 0;
    return LINES_MAX - this._entries.length;
  }
  /** Where the line `key` was stored, if it has arrived. It may have been deleted since. */
  find(key) {
    const entry = this._byKey.get(key);
    if (entry) return storedAt(entry);
    return this._dropped.get(key);
  }
  /** Whether the message `at` is yet to arrive. One that was deleted before it could be read never does. */
  awaits(at) {
    if (at.seq < this._startSeq || this._deleted.has(idOf(at))) return false;
    return this._newest === void 0 || at.timestamp > this._newest;
  }
  /** Raises the limit, so that the next new lines do not push out the older ones that the user asks for. */
  makeRoom() {
    this._capacity = Math.min(this._entries.length + NEW_LINES_MAX, LINES_MAX);
  }
  /** Adds a page of older lines. Returns whether any of them is not deleted. */
  prepend(page) {
    const messages = page.messages.filter((message) => !this._deleted.has(idOf(message)));
    this._entries = [...messages.map((message) => this._register(message)), ...this._entries];
    this.before = page.more ? page.before : null;
    this._trim();
    return messages.length > 0;
  }
  /** Applies new lines and deletions. Returns the keys of the lines that it has dropped. */
  append(messages) {
    const dropped = [];
    for (const message of messages) {
      const { log, topic, text, timestamp } = message;
      this._newest = timestamp;
      if (topic.startsWith(DELETED_PREFIX)) {
        const key = this.delete({ log, topic: topic.slice(DELETED_PREFIX.length), seq: Number(text) });
        if (key) dropped.push(key);
      } else if (!this._deleted.has(idOf(message))) this._entries.push(this._register(message));
    }
    this._trim();
    return dropped;
  }
  /** Drops the line of the message `target`, even if it arrives later. Returns its key if it was here. */
  delete(target) {
    this._deleted.add(idOf(target));
    limit(this._deleted);
    const index = this._entries.findIndex((entry2) => entry2.seq === target.seq && idOf(entry2) === idOf(target));
    if (index < 0) return;
    const [entry] = this._entries.splice(index, 1);
    const { key } = entry.line;
    this._byKey.delete(key);
    this._dropped.set(key, storedAt(entry));
    limit(this._dropped);
    return key;
  }
  countUnread(user, mark) {
    const unread = this._entries.filter((entry) => entry.timestamp > mark && entry.line.author !== user);
    return Math.min(unread.length, UNREAD_MAX);
  }
  /** Whether older lines could raise `countUnread`. */
  lacksUnread(user, mark) {
    if (this.before === null || this._entries.length >= NEW_LINES_MAX) return false;
    if (this._entries.length && this._entries[0].timestamp <= mark) return false;
    return this.countUnread(user, mark) < UNREAD_MAX;
  }
  _register(message) {
    const { topic, headers, timestamp } = message;
    let key = keyOf(topic, headers[NAME_HEADER]);
    if (!headers[NAME_HEADER] || this._byKey.has(key)) key = String(timestamp);
    const entry = __spreadProps(__spreadValues({}, storedAt(message)), { line: lineOfMessage(message, key) });
    this._byKey.set(key, entry);
    return entry;
  }
  _trim() {
    const excess = this._entries.length - this._capacity;
    if (excess <= 0) return;
    for (const { line } of this._entries.splice(0, excess)) this._byKey.delete(line.key);
    this.before = this._entries[0].seq;
  }
};

// stores/removals.ts
var ATTEMPT_S2 = 30;
var Removals = class {
  constructor(_connection) {
    this._connection = _connection;
    this.listeners = /* @__PURE__ */ new Set();
    this._byKey = /* @__PURE__ */ new Map();
  }
  /** The error of the oldest removal that has failed. */
  get error() {
    var _a, _b;
    return (_b = (_a = [...this._byKey.values()].find((removal) => removal.error)) == null ? void 0 : _a.error) != null ? _b : null;
  }
  /** Returns `line` with the state of its removal. */
  asShown(line) {
    var _a;
    const removal = this._byKey.get(line.key);
    if (!removal) return line;
    return __spreadProps(__spreadValues({}, line), { isRemoving: !removal.error, error: (_a = line.error) != null ? _a : removal.error });
  }
  /** Deletes the stored line `key`, unless that is under way. */
  begin(key, at) {
    var _a;
    if (((_a = this._byKey.get(key)) == null ? void 0 : _a.error) === null) return;
    const removal = { at, error: null };
    this._add(key, removal);
    void this._attempt(key, removal);
  }
  /** Fails the removal of a line that has no seq yet, and may still be stored. */
  refuseUnsent(key) {
    this._add(key, { at: void 0, error: failureOf(storeError("bad_request", "it was not sent yet")) });
  }
  /** Repeats the removals that an outage has ended, and forgets the other failed ones. */
  retry() {
    for (const [key, { at, error }] of [...this._byKey]) {
      if (!error) continue;
      if (at && !isRefusal(error) && !isGap(error)) this.begin(key, at);
      else this.forget(key);
    }
  }
  forget(key) {
    if (this._byKey.delete(key)) this._announce();
  }
  _add(key, removal) {
    this._byKey.set(key, removal);
    if (this._byKey.size > LINES_MAX) this._byKey.delete(this._byKey.keys().next().value);
    this._announce();
  }
  async _attempt(key, removal) {
    try {
      await deleteLine(await this._connection.connecting, removal.at);
    } catch (error) {
      removal.error = failureOf(asError(error));
      this._announce();
      return;
    }
    this.forget(key);
    for (const listener of this.listeners) listener.onDeleted(removal.at);
  }
  _announce() {
    for (const listener of this.listeners) listener.onChange();
  }
};
async function deleteLine(client, { log, topic, seq, timestamp }) {
  const outdated = storeError("bad_request", "the room's log was restored or replaced since the line was loaded");
  const { messages } = await client.history(topic, { limit: 1, before: seq + 1, timeout: ATTEMPT_S2 });
  if (messages.some((message) => message.seq === seq && message.timestamp !== timestamp)) throw outdated;
  const ack = await client.deleteMessage(topic, seq, { timeout: ATTEMPT_S2 });
  if (ack.log !== log) throw outdated;
}
function failureOf({ code = "unavailable", message, outcome = "unknown" }) {
  if (outcome === "definite") return storeError(code, `the line was not removed: ${message}`);
  return storeError(code, `the line may not have been removed: ${message}`, outcome);
}

// stores/room.ts
var PAGE_LINES = 50;
var RoomStore = class extends FeedStore {
  constructor(connection, _room, _outbox, _marks, _removals) {
    super(connection);
    this._room = _room;
    this._outbox = _outbox;
    this._marks = _marks;
    this._removals = _removals;
    /** Whether `markRead` waits for the lines. */
    this._isMarkDue = false;
    this._timeline = new Timeline();
    this._acknowledged = [];
    /**
     * The error that reported a gap in the log. It stays after the room has loaded again, because lines that the user saw
     * or awaited may be gone.
     */
    this._gap = null;
    /** Unlike `_restart`, this does not run when the room is shown again, so a failed removal is still seen then. */
    this._retryAll = () => {
      if (this._scope) this._removals.retry();
      this._restart();
    };
    this._loadOlder = () => {
      const reading = this._reading;
      if (!reading || reading.isLoadingOlder) return;
      reading.isLoadingOlder = true;
      void keepTrying(
        reading.scope,
        () => this._prependPage(reading),
        (error) => this._setError(error)
      );
    };
    this._send = (text) => {
      if (typeof text !== "string") throw storeError("bad_request", `a line is a string, not ${typeof text}`);
      const isAdded = this._queue.add(text);
      this._outbox.drain(this._room);
      this._notify();
      return isAdded;
    };
    this._discard = (key) => {
      this._queue.discard(key);
      if (!this._find(key) && !this._unsent(key)) this._removals.forget(key);
    };
    this._remove = (key) => {
      if (typeof key !== "string") throw storeError("bad_request", `a line's key is a string, not ${typeof key}`);
      if (!this._scope) return;
      const at = this._find(key);
      const unsent = this._unsent(key);
      if (at) this._removals.begin(key, at);
      else if ((unsent == null ? void 0 : unsent.status) === "failed") this._discard(key);
      else if (unsent) this._removals.refuseUnsent(key);
      this._notify();
    };
    this._markRead = () => {
      const { lines, isLoaded } = this.getSnapshot();
      if (!isLoaded) this._isMarkDue = true;
      else if (this._advanceMark(lines)) this._notify();
    };
    this._queue = _outbox.queueOf(_room);
  }
  _start(scope) {
    this._readMark = this._marks.of(this._room);
    super._start(scope);
    const listener = {
      onChange: () => this._notifySoon(),
      onSent: (line, at) => {
        this._acknowledged = [...this._acknowledged, { line, at }].slice(-UNSENT_LINES_MAX);
      }
    };
    this._queue.listeners.add(listener);
    scope.onEnd(() => this._queue.listeners.delete(listener));
    const removalListener = {
      onChange: () => this._notifySoon(),
      onDeleted: (at) => {
        this._timeline.delete(at);
        this._loadUnread();
      }
    };
    this._removals.listeners.add(removalListener);
    scope.onEnd(() => this._removals.listeners.delete(removalListener));
    scope.onEnd(this._readMark.subscribe(() => this._loadUnread()));
    this._outbox.drain(this._room);
  }
  _restart() {
    if (!this._scope) return;
    this._gap = null;
    this._readMark.retry();
    super._restart();
  }
  _setError(error) {
    if (error && isGap(error)) {
      this._gap = error;
      this._acknowledged = [];
    }
    super._setError(error);
  }
  async _follow(client, scope) {
    const filter = `${this._room}.*`;
    const earlier = this._acknowledged;
    const page = await client.history(filter, { limit: PAGE_LINES });
    if (scope.isEnded) return;
    this._acknowledged = this._acknowledged.filter((sent) => !earlier.includes(sent));
    const timeline = this._timeline = new Timeline();
    timeline.begin(page);
    this._reading = { client, scope, isLoadingOlder: false };
    this._setError(null);
    this._loadUnread();
    const filters = [filter, DELETED_PREFIX + filter];
    const subscription = client.subscribe(filters, { start: page.next, skipExpired: true, timeout: Infinity });
    scope.onEnd(() => subscription.close());
    try {
      for (var iter = __forAwait(subscription.batches()), more, temp, error; more = !(temp = await iter.next()).done; more = false) {
        const messages = temp.value;
        const dropped = timeline.append(messages);
        for (const key of dropped) this._removals.forget(key);
        if (dropped.length) this._loadUnread();
        this._notifySoon();
      }
    } catch (temp) {
      error = [temp];
    } finally {
      try {
        more && (temp = iter.return) && await temp.call(iter);
      } finally {
        if (error)
          throw error[0];
      }
    }
  }
  /**
   * Loads older lines if they could be unread. The store counts those itself, because a count at a node would cost a
   * request for each new line.
   */
  _loadUnread() {
    const { mark } = this._readMark.getSnapshot();
    if (mark !== void 0 && this._timeline.lacksUnread(this._queue.user, mark)) this._loadOlder();
    this._notifySoon();
  }
  async _prependPage(reading) {
    const timeline = this._timeline;
    while (timeline.olderLinesMax) {
      timeline.makeRoom();
      const { before } = timeline;
      const limit2 = Math.min(PAGE_LINES, timeline.olderLinesMax);
      const page = await reading.client.history(`${this._room}.*`, { limit: limit2, before });
      if (reading.scope.isEnded) return;
      if (before !== timeline.before) continue;
      if (timeline.prepend(page)) break;
    }
    reading.isLoadingOlder = false;
    this._setError(null);
    this._loadUnread();
  }
  /** Where the line `key` was stored, if it has come back from the log or is acknowledged. */
  _find(key) {
    var _a, _b;
    return (_b = this._timeline.find(key)) != null ? _b : (_a = this._acknowledged.find(({ line }) => line.key === key)) == null ? void 0 : _a.at;
  }
  _unsent(key) {
    return this._queue.lines.find((line) => line.key === key);
  }
  /** Moves the read mark to the newest of `lines` that another user wrote. Returns whether any was unread. */
  _advanceMark(lines) {
    var _a, _b;
    const ofOthers = lines.filter((line) => line.author !== this._queue.user);
    const newest = ofOthers.pop();
    const timestamp = newest && ((_a = this._timeline.find(newest.key)) == null ? void 0 : _a.timestamp);
    if (!timestamp || timestamp <= ((_b = this._readMark.getSnapshot().mark) != null ? _b : 0)) return false;
    this._readMark.advance(timestamp);
    return true;
  }
  _forget() {
    this._timeline = new Timeline();
    this._acknowledged = [];
    this._reading = void 0;
    this._isMarkDue = false;
  }
  /**
   * Drops the unsent and acknowledged lines that have come back from the log or never will, and makes the next
   * snapshot. A line may come back before its acknowledgement, or before this tab finds it in the storage.
   */
  _notify() {
    for (const { key } of this._queue.lines) {
      const at = this._timeline.find(key);
      if (at) this._queue.confirm(key, at);
    }
    this._acknowledged = this._acknowledged.filter(
      ({ line, at }) => this._timeline.awaits(at) && !this._timeline.find(line.key)
    );
    if (this._isMarkDue && this._reading) {
      this._isMarkDue = false;
      this._advanceMark(this._timeline.lines);
    }
    super._notify();
  }
  _makeSnapshot() {
    var _a, _b, _c, _d;
    const actions = {
      send: this._send,
      discard: this._discard,
      remove: this._remove,
      loadOlder: this._loadOlder,
      markRead: this._markRead,
      retry: this._retryAll
    };
    if (!this._scope) return __spreadValues({ lines: [], isLoaded: false, hasOlder: false, unread: 0, error: null }, actions);
    const { mark, error: markError } = this._readMark.getSnapshot();
    const lines = [...this._timeline.lines, ...this._acknowledged.map(({ line }) => line), ...this._queue.lines];
    return __spreadValues({
      lines: lines.map((line) => this._removals.asShown(line)),
      isLoaded: !!this._reading,
      hasOlder: this._timeline.olderLinesMax > 0,
      unread: mark === void 0 ? 0 : this._timeline.countUnread(this._queue.user, mark),
      error: (_d = (_c = (_b = (_a = this._error) != null ? _a : this._removals.error) != null ? _b : this._queue.error) != null ? _c : this._gap) != null ? _d : markError
    }, actions);
  }
};

// stores/table.ts
var ROWS_MAX = 1e5;
var TableStore = class extends FeedStore {
  constructor(connection, _name, _prefix) {
    super(connection);
    this._name = _name;
    this._prefix = _prefix;
  }
  async _follow(client, scope) {
    const watch = client.table(this._name).watch(this._prefix, { timeout: Infinity });
    scope.onEnd(() => watch.close());
    const rows = /* @__PURE__ */ new Map();
    try {
      for (var iter = __forAwait(watch.current()), more, temp, error; more = !(temp = await iter.next()).done; more = false) {
        const row = temp.value;
        this._apply(row, rows);
      }
    } catch (temp) {
      error = [temp];
    } finally {
      try {
        more && (temp = iter.return) && await temp.call(iter);
      } finally {
        if (error)
          throw error[0];
      }
    }
    if (scope.isEnded) return;
    this._rows = rows;
    this._setError(null);
    try {
      for (var iter2 = __forAwait(watch), more2, temp2, error2; more2 = !(temp2 = await iter2.next()).done; more2 = false) {
        const row = temp2.value;
        this._apply(row, rows);
        this._notifySoon();
      }
    } catch (temp2) {
      error2 = [temp2];
    } finally {
      try {
        more2 && (temp2 = iter2.return) && await temp2.call(iter2);
      } finally {
        if (error2)
          throw error2[0];
      }
    }
  }
  _apply(row, rows) {
    if (row.deleted) rows.delete(row.key);
    else if (rows.size < ROWS_MAX || rows.has(row.key)) rows.set(row.key, row);
    else throw storeError("too_many_rows", `${this._name} has more than ${ROWS_MAX} rows: pass a longer prefix`);
  }
  _forget() {
    this._rows = void 0;
  }
  _makeSnapshot() {
    var _a, _b;
    const rows = [...(_b = (_a = this._rows) == null ? void 0 : _a.values()) != null ? _b : []].sort((row, other) => row.key < other.key ? -1 : 1);
    return { rows, isLoaded: !!this._rows, error: this._error, retry: this._retry };
  }
};

// stores/session.ts
var doNothing = () => {
};
var NO_FEED = { error: null, retry: doNothing };
var NO_ROOM = constantStore(__spreadProps(__spreadValues({}, NO_FEED), {
  lines: [],
  isLoaded: false,
  hasOlder: false,
  unread: 0,
  send: () => false,
  discard: doNothing,
  remove: doNothing,
  loadOlder: doNothing,
  markRead: doNothing
}));
var NO_PRESENCE = constantStore(__spreadProps(__spreadValues({}, NO_FEED), { users: [], count: 0 }));
var NO_TABLE = constantStore(__spreadProps(__spreadValues({}, NO_FEED), { rows: [], isLoaded: false }));
function createSession(connect, options) {
  const _a = options, { servers, user, token, storage, platform } = _a, others = __objRest(_a, ["servers", "user", "token", "storage", "platform"]);
  const [unknown] = Object.keys(others);
  if (unknown)
    throw storeError("bad_request", `unknown option ${unknown}: a session has servers, user, token, storage, platform`);
  if (!user || typeof user !== "string") throw storeError("bad_request", "user must be the name of the signed-in user");
  if (typeof token !== "function") throw storeError("bad_request", "token must be a function that returns a token");
  if (storage && typeof storage.key !== "function")
    throw storeError("bad_request", "storage must be like localStorage: synchronous, and with key and length");
  const outbox = new Outbox(user, storage);
  const connection = new ConnectionStore(
    user,
    fetchToken,
    (token2) => connect(servers, { token: token2, platform, closeIdle: true }),
    onClient
  );
  const marks = new ReadMarks(connection, user);
  const removals = /* @__PURE__ */ new Map();
  const stores = /* @__PURE__ */ new Map();
  function fetchToken() {
    if (outbox.hasOverdueAttempt) throw storeError("unavailable", "waiting for an old attempt to send a line to end");
    return token();
  }
  function onClient(client, scope) {
    outbox.start(client, scope);
    marks.saving = { client, scope };
  }
  function makeRoom(room) {
    if (!removals.has(room)) removals.set(room, new Removals(connection));
    return new RoomStore(connection, room, outbox, marks, removals.get(room));
  }
  function shared(name, make) {
    if (!stores.has(name)) {
      const store = make();
      store.onStop = () => {
        if (stores.get(name) === store) stores.delete(name);
      };
      stores.set(name, store);
    }
    return stores.get(name);
  }
  return {
    connection: () => connection,
    room: (filter) => {
      if (filter === null) return NO_ROOM;
      return shared(`room ${filter}`, () => makeRoom(roomOfFilter(filter)));
    },
    presence: (filter) => {
      if (filter === null) return NO_PRESENCE;
      return shared(`presence ${filter}`, () => new PresenceStore(connection, filter));
    },
    table: (name, prefix = "") => {
      if (name === null) return NO_TABLE;
      return shared(`table ${name} ${prefix}`, () => new TableStore(connection, name, prefix));
    },
    inbox: () => shared("inbox", () => new InboxStore(connection))
  };
}
