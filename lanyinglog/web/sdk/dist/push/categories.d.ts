import { type Call } from "./broadcasts.js";
/** What providers call a category, by their kind or name, such as `{ vivo: { category: "ORDER" } }`. */
type VendorSettings<Value> = Record<string, Record<string, Value>>;
/** The rules to change. One that is omitted stays as it is, null clears it, and false ends a flag. */
export interface CategoryRules {
    /** Wakes each user at most this often, such as `"2/day"`. */
    cap?: string | null;
    /** The hours in which no device is woken, such as `"22:00-08:00"`, on each user's clock. */
    quiet?: string | [string, string] | null;
    /** The time zone of users who have none. Quiet hours need it. */
    zone?: string | null;
    /** Whether only users who have consented get it. The cluster must first choose with the command `category strict`. */
    optIn?: boolean;
    /** Wakes users in their own quiet hours too, as a login code must. */
    ignoreQuiet?: boolean;
    /** Changes the named settings of the named providers. Null clears a setting, a provider's settings, or all. */
    vendor?: VendorSettings<string | number | null> | Record<string, null> | null;
}
export interface Category {
    name: string;
    cap: string | null;
    quiet: [string, string] | null;
    zone: string;
    opt_in: boolean;
    ignore_quiet?: boolean;
    vendor?: VendorSettings<string>;
}
export interface Categories {
    /** Creates the category, or changes the given rules of it. */
    set(name: string, rules?: CategoryRules): Promise<Category>;
    list(): Promise<Category[]>;
    /** Removes the category's rules, and resolves to whether it had been set. Throws for one with `optIn`. */
    remove(name: string): Promise<boolean>;
}
export declare function categories(call: Call): Categories;
export {};
