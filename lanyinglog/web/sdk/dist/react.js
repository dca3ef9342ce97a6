/* lanyinglog, Apache-2.0, sources 9f0bfd2e64039ed7 */
"use client";
var __defProp = Object.defineProperty;
var __defProps = Object.defineProperties;
var __getOwnPropDescs = Object.getOwnPropertyDescriptors;
var __getOwnPropSymbols = Object.getOwnPropertySymbols;
var __hasOwnProp = Object.prototype.hasOwnProperty;
var __propIsEnum = Object.prototype.propertyIsEnumerable;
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

// react/hooks.ts
import { useContext, useMemo, useSyncExternalStore } from "react";

// react/provider.ts
import { createContext, createElement, useEffect, useState } from "react";
import { connect } from "lanyinglog";
import { createSession } from "./stores.js";
var SessionContext = createContext(null);
function LanyingProvider(props) {
  return createElement(SessionProvider, __spreadProps(__spreadValues({}, props), { key: JSON.stringify([props.user, String(props.servers)]) }));
}
function SessionProvider(_a) {
  var _b = _a, { children } = _b, options = __objRest(_b, ["children"]);
  const [{ session, latest }] = useState(() => {
    const latest2 = { token: options.token };
    return { latest: latest2, session: createSession(connect, __spreadProps(__spreadValues({}, options), { token: () => latest2.token() })) };
  });
  useEffect(() => {
    latest.token = options.token;
  });
  useEffect(() => session.connection().subscribe(() => {
  }), [session]);
  return createElement(SessionContext.Provider, { value: session }, children);
}

// react/hooks.ts
function useStore(select, names) {
  const session = useContext(SessionContext);
  if (!session) throw new Error("the hooks of lanyinglog need a <LanyingProvider> above them");
  const store = useMemo(() => select(session), [session, ...names]);
  return useSyncExternalStore(store.subscribe, store.getSnapshot, store.getServerSnapshot);
}
function useConnection() {
  return useStore((session) => session.connection(), []);
}
function useRoom(filter) {
  return useStore((session) => session.room(filter), [filter]);
}
function usePresence(filter) {
  return useStore((session) => session.presence(filter), [filter]);
}
function useTable(name, prefix = "") {
  return useStore((session) => session.table(name, prefix), [name, prefix]);
}
function useInbox() {
  return useStore((session) => session.inbox(), []);
}
export {
  LanyingProvider,
  useConnection,
  useInbox,
  usePresence,
  useRoom,
  useTable
};
