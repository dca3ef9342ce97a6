/**
 * Encodes JSON, and refuses a value that `JSON.stringify` would silently drop, empty or turn into null.
 *
 * A property that is undefined is left out, and so reads back as undefined. An object with `toJSON`, such as a `Date`,
 * counts as what that returns. The push code has a copy of this file, so it imports nothing.
 */
/** Whether `value` is an object whose content is its properties, unlike that of a `Map` or an `ArrayBuffer`. */
export declare const isRecord: (value: any) => boolean;
/**
 * Encodes `value`, or throws a `TypeError` that names the part which JSON can't hold. It checks in a second pass,
 * because a replacer makes encoding several times slower.
 */
export declare function toJson(value: unknown): string;
