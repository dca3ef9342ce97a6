import type { Http } from "./http.js";
/** `ServiceWorkerRegistration`, in a form that also compiles in a project without the types of the DOM. */
type Registration = typeof globalThis extends {
    ServiceWorkerRegistration: {
        prototype: infer Type;
    };
} ? Type : never;
export interface DisableOptions {
    /** The name of the app's Web Push provider, by default `webpush`. */
    provider?: string;
    timeout?: number;
}
export interface EnableOptions extends DisableOptions {
    /**
     * The URL of our service worker on the page's own origin, by default `/lanyinglog-sw.js`. Or the registration of
     * the application's own worker, which loads ours with `importScripts`.
     */
    serviceWorker?: string | Registration;
}
/**
 * Installs the service worker, subscribes to Web Push, and registers this browser. Returns the device's id. The caller
 * has asked for permission.
 */
export declare function enable(http: Http, options: EnableOptions): Promise<string>;
export declare function disable(http: Http, { provider, timeout }: DisableOptions): Promise<void>;
export {};
