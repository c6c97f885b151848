// Formats numbers and times. A 64-bit integer arrives as a decimal string and is never rounded.

export const UNKNOWN = "–";

const grouped = new Intl.NumberFormat("en-US");
const short = new Intl.NumberFormat("en-US", { notation: "compact", maximumFractionDigits: 1 });

/** @param {string | number | bigint | null | undefined} value */
export function count(value) {
  return value === null || value === undefined ? UNKNOWN : grouped.format(BigInt(value));
}

/**
 * @param {number} value
 * @param {string} noun
 */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** @param {number} value */
export function compact(value) {
  return short.format(value >= 10 ? Math.round(value) : value);
}

/** @param {number | null | undefined} value */
export function bytes(value) {
  if (value === null || value === undefined) return UNKNOWN;
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
  const power = value < 1 ? 0 : Math.floor(Math.log2(value) / 10);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(power === 0 || scaled >= 100 ? 0 : 1))} ${units[power]}`;
}

/** @param {number | null} milliseconds */
export function duration(milliseconds) {
  if (milliseconds === null) return UNKNOWN;
  /** @type {[number, string][]} */
  const units = [[86_400_000, "d"], [3_600_000, "h"], [60_000, "min"], [1000, "s"]];
  const [size, name] = units.find(([size]) => milliseconds >= size) ?? [1, "ms"];
  return `${Number((milliseconds / size).toFixed(1))} ${name}`;
}

/**
 * Local time. A value that is not a date is shown as it is.
 * @param {string | number | null} milliseconds Since the Unix epoch.
 */
export function timestamp(milliseconds) {
  if (milliseconds === null || Number(milliseconds) < 0) return UNKNOWN;
  const date = new Date(Number(milliseconds));
  const local = new Date(date.getTime() - date.getTimezoneOffset() * 60_000);
  if (!(local.getUTCFullYear() <= 9999)) return String(milliseconds);
  return local.toISOString().slice(0, -1).replace("T", " ");
}

/** @param {number} milliseconds Since the Unix epoch. */
export function clock(milliseconds) {
  return timestamp(milliseconds).slice(11, 19);
}
