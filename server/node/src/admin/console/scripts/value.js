// Shows one part of a value of a key, a znode or a message: as text, or as a dump if it is binary.

import { element, note } from './dom.js'
import { bytes_of, counted, number } from './format.js'
import { pager } from './place.js'

const hex = (value, digits) => value.toString(16).padStart(digits, '0')

const printable = (bytes) =>
  String.fromCharCode(...bytes.map((byte) => (byte >= 32 && byte < 127 ? byte : 46)))

// Protobuf can be valid UTF-8, so control characters also mark a value as binary.
export const is_binary = (text) => text === undefined || /[\0-\x08\x0b\x0e-\x1f]/.test(text)

export const hex_bytes = (bytes) => Array.from(bytes, (byte) => hex(byte, 2)).join(' ')

// Formats bytes in rows with their offset, their hexadecimal digits and their text.
function hex_dump(bytes, offset) {
  const width = document.body.clientWidth < 720 ? 8 : 16
  const lines = []
  for (let at = 0; at < bytes.length; at += width) {
    const row = bytes.slice(at, at + width)
    lines.push(`${hex(offset + at, 4)}  ${hex_bytes(row).padEnd(3 * width)} ${printable(row)}`)
  }
  return lines.join('\n')
}

// Names a value that Kubernetes has stored. Its protobuf envelope starts with the API version and
// the kind.
function kubernetes_format(bytes) {
  if (printable(bytes.slice(0, 8)) === 'k8s:enc:') return 'encrypted Kubernetes object'
  const has_envelope = [0x6b, 0x38, 0x73, 0, 0x0a].every((byte, at) => bytes[at] === byte)
  const kind_at = 8 + bytes[7]
  if (!has_envelope || bytes[6] !== 0x0a || bytes[kind_at] !== 0x12) return undefined
  const text = (at) => printable(bytes.slice(at + 1, at + 1 + bytes[at]))
  return `Kubernetes ${text(7)} ${text(kind_at + 1)} in protobuf`
}

// `object[field]` is the part of a value of `total_bytes` that starts at `object.offset`.
export function value_view(object, field, total_bytes) {
  const [bytes, is_dump] = [bytes_of(object, field), is_binary(object[field])]
  const end = object.offset + bytes.length
  const format = is_dump && `, ${kubernetes_format(bytes) ?? 'binary'}`
  const part = !object.is_whole && `, showing ${number(object.offset)} to ${number(end)}`
  const text = is_dump ? hex_dump(bytes, object.offset) : object[field]
  return [
    note(counted(total_bytes, 'byte'), format, part),
    pager('offset', end < total_bytes && end, ['First part', 'Next part']),
    text && element('pre', { class: is_dump ? 'dump' : undefined }, text),
  ]
}
