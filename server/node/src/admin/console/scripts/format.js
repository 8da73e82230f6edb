// Formats names, numbers and times. Different names never look the same, and limits are exact.
//
// The server sends a field `x` that is not valid UTF-8 as hex digits in the field `x_hex`.

const TIME_UNITS = [['d', 86_400_000], ['h', 3_600_000], ['min', 60_000], ['s', 1000], ['ms', 1]]
const BYTE_UNITS = ['B', 'KiB', 'MiB', 'GiB', 'TiB']

// Characters that are invisible, look like a space, or reorder the text around them.
const INVISIBLE = /(?! )[\p{C}\p{Z}\p{Default_Ignorable_Code_Point}]/gu

export const bytes_of = (object, field) =>
  object[field] === undefined
    ? Uint8Array.from(object[`${field}_hex`].match(/../g), (digits) => parseInt(digits, 16))
    : new TextEncoder().encode(object[field])

// Encodes a field for a query string.
export const encoded = (object, field) =>
  object[`${field}_hex`]?.replace(/../g, '%$&') ?? encodeURIComponent(object[field])

// Decodes a parameter of a query string. A parameter that is not UTF-8 stays encoded.
export function decoded(parameter = '') {
  try {
    return decodeURIComponent(parameter)
  } catch {
    return parameter
  }
}

// Quotes a name that could be mistaken for another, and escapes its invisible characters.
export function quoted(text) {
  if (!/^$|^ | $| {2}|^"|^0x/.test(text) && text.search(INVISIBLE) < 0) return text
  const escape = (character) => `\\u{${character.codePointAt(0).toString(16)}}`
  return JSON.stringify(text).replace(INVISIBLE, escape)
}

export const name_of = (object, field) =>
  object[field] === undefined ? `0x${object[`${field}_hex`]}` : quoted(object[field])

export const number = (value) => value?.toLocaleString('en')

export const counted = (count, one, many = `${one}s`) =>
  `${number(count)} ${count === 1 ? one : many}`

// The Swedish locale formats dates as YYYY-MM-DD.
export const date_time = (ms) => new Date(ms).toLocaleString('sv')

// An exact duration, such as "1 min 45 s".
export function duration(ms) {
  const parts = []
  for (const [unit, unit_ms] of TIME_UNITS) {
    if (ms >= unit_ms) parts.push(`${Math.floor(ms / unit_ms)} ${unit}`)
    ms %= unit_ms
  }
  return parts.join(' ') || '0 s'
}

// A measured size, rounded down to one decimal.
export function size(bytes) {
  const power = Math.max(0, BYTE_UNITS.findLastIndex((_, power) => bytes >= 1024 ** power))
  return `${Math.floor((bytes / 1024 ** power) * 10) / 10} ${BYTE_UNITS[power]}`
}

// A configured size, in the largest unit that divides it.
export function exact_size(bytes) {
  const power = bytes && BYTE_UNITS.findLastIndex((_, power) => bytes % 1024 ** power === 0)
  return `${number(bytes / 1024 ** power)} ${BYTE_UNITS[power]}`
}
