/** esbuild inlines a constant only from a file without imports. The build for apps then drops the code that it skips. */
export const IS_MINI: boolean = true
