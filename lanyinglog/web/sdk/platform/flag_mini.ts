/**
 * Says that this is the build for apps, which then drops the code that it skips. It has a file of its own, because
 * esbuild inlines a constant only from a file without imports.
 */
export const IS_MINI: boolean = true
