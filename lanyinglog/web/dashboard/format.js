// Numbers, sizes and times as text.
import { locale, t } from "../language.js"

const DAY_MS = 86_400_000

export const whole = new Intl.NumberFormat(locale, { maximumFractionDigits: 0 })
export const rough = new Intl.NumberFormat(locale, { maximumFractionDigits: 1 })
export const short = (value) => (value < 100 ? rough : whole).format(value)
export const sum = (values) => values.reduce((all, value) => all + value, 0)
export const milliseconds = (ms) => `${(ms < 10 ? rough : whole).format(ms)} ms`
export const shareOf = (some, all) => (some === all ? whole.format(all) : t`${whole.format(some)} of ${whole.format(all)}`)

const day = (ms) => new Date(ms).toLocaleDateString(locale, { day: "numeric", month: "short" })
const timeOfDay = (ms) => new Date(ms).toLocaleTimeString(locale)
/** The time of day, or the day if it was another one. */
export const clock = (ms) => (Math.abs(Date.now() - ms) < DAY_MS ? timeOfDay(ms) : day(ms))
/** The time of day, after the day unless that is today. */
export const moment = (ms) => (day(ms) === day(Date.now()) ? timeOfDay(ms) : `${day(ms)} ${timeOfDay(ms)}`)
/** Formats `time` for an input field of local times. */
export const localTime = (time) => new Date(Date.parse(time) - 60_000 * new Date(time).getTimezoneOffset()).toJSON()?.slice(0, 19)

export function bytes(count) {
  if (count == null) return "?"
  const power = Math.min(4, Math.floor(Math.log2(count + 1) / 10))
  const value = count / 1024 ** power
  return `${(value < 10 ? rough : whole).format(value)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`
}

export function age(seconds) {
  const count = (size) => Math.floor(seconds / size)
  return count(86400) ? t`${count(86400)} d` : count(3600) ? t`${count(3600)} h` : count(60) ? t`${count(60)} min` : t`${count(1)} s`
}
