// Formats numbers and times. Times are UTC, as in the command line.

export const MINUTE_MS = 60_000;
export const HOUR_MS = 60 * MINUTE_MS;
export const DAY_MS = 24 * HOUR_MS;

const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** @param {number} value */
export function number(value) {
  return compact.format(value);
}

/** @param {number} value */
export function bytes(value) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), units.length - 1);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 100 ? 1 : 0))} ${units[power]}`;
}

/** @param {number} ms */
export function duration(ms) {
  if (ms < 2 * MINUTE_MS) return `${Math.max(0, Math.round(ms / 1000))} s`;
  if (ms < 2 * HOUR_MS) return `${Math.floor(ms / MINUTE_MS)} min`;
  if (ms < 2 * DAY_MS) return `${Math.floor(ms / HOUR_MS)} h`;
  return `${Math.floor(ms / DAY_MS)} days`;
}

/**
 * For example "2026-12-23 03:15:20".
 * @param {number} ms
 */
export function dateTime(ms) {
  return new Date(ms).toISOString().slice(0, 19).replace("T", " ");
}

/**
 * Omits the date if it is today's.
 * @param {number} ms
 * @param {number} nowMs
 */
export function time(ms, nowMs) {
  return dateTime(ms).replace(dateTime(nowMs).slice(0, 11), "");
}

/**
 * The label of a tick on a time axis whose ticks are `stepMs` apart.
 * @param {number} ms
 * @param {number} stepMs
 */
export function tick(ms, stepMs) {
  return stepMs >= DAY_MS ? dateTime(ms).slice(0, 10) : dateTime(ms).slice(11, stepMs < MINUTE_MS ? 19 : 16);
}

/**
 * @param {number} value
 * @param {string} noun
 * @param {string} [plural]
 */
export function count(value, noun, plural = `${noun}s`) {
  return `${value.toLocaleString("en")} ${value === 1 ? noun : plural}`;
}

/** @param {string} text */
export function capitalise(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
