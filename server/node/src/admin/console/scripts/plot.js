// Plots the samples of `/console/history` over time.

import { svg } from './dom.js'

const HEIGHT = 240
const TICK_SECONDS = [1, 2, 5, 10, 15, 30, 60, 120, 300]

// The smallest of 1, 2, 4, 6 or 8 times a power of ten that is at least `value`.
function round_up(value) {
  const unit = 10 ** Math.floor(Math.log10(value))
  return unit * ([1, 2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10)
}

// Ticks at round wall-clock times, as many as fit.
function time_axis(x, seconds, [right, top, bottom]) {
  const step = TICK_SECONDS.find((step) => (right * step) / seconds >= 70) ?? seconds
  const now = Date.now() / 1000
  const label = (x, y, text) => svg('text', { x, y, 'text-anchor': 'middle' }, text)
  const parts = [label(right / 2, bottom + 33, 'Local time')]
  for (let age = now % step; age <= seconds; age += step) {
    parts.push(svg('line', { x1: x(age), x2: x(age), y1: top, y2: bottom + 4, class: 'grid' }))
    const time = new Date(Math.round(now - age) * 1000).toLocaleTimeString('en-GB')
    if (x(age) >= 26) parts.push(label(x(age), bottom + 17, time))
  }
  return parts
}

// An interval without data ends a line. A line begins at the start of its first interval.
function polylines(samples, values, x, y, color) {
  const lines = []
  let points = []
  const add = (age_ms, it) => points.push(`${x(age_ms / 1000).toFixed(1)},${y(it).toFixed(1)}`)
  for (const [at, value] of [...values, null].entries()) {
    if (value !== null) {
      if (points.length === 0) add(samples[at].age_ms + samples[at].duration_ms, value)
      add(samples[at].age_ms, value)
    } else if (points.length > 0) {
      lines.push(svg('polyline', { points: points.join(' '), class: color }))
      points = []
    }
  }
  return lines
}

// `value` returns null where a sample has no data, and the vertical axis reaches at least `least`.
export function plot(samples, width, { title, lines, value, label, least }) {
  const [right, top, bottom] = [width - 60, 26, HEIGHT - 38]
  const values = lines.map((line) => samples.map((sample) => value(sample[line.series], sample)))
  const most = round_up(Math.max(least, ...values.flat()))
  const seconds = samples.length > 0 ? (samples[0].age_ms + samples[0].duration_ms) / 1000 : 1
  const x = (age) => right - (right * age) / seconds
  const y = (it) => bottom - ((bottom - top) * it) / most
  const legend = lines.map(({ name, color }, index) => {
    const newest = values[index].at(-1) ?? null
    const text = `${name} ${newest === null ? '–' : label(newest)}`
    return svg('tspan', { dx: index ? 14 : 0, class: color }, text)
  })
  const value_axis = [0, most / 2, most].map((it) => [
    svg('line', { x1: 0, x2: right, y1: y(it), y2: y(it), class: 'grid' }),
    svg('text', { x: right + 8, y: y(it) + 4 }, it ? label(it) : '0'),
  ])
  return svg('svg', { viewBox: `0 0 ${width} ${HEIGHT}`, role: 'img', 'aria-label': title },
    svg('text', { x: 0, y: 12 }, legend),
    value_axis,
    time_axis(x, seconds, [right, top, bottom]),
    lines.map((line, index) => polylines(samples, values[index], x, y, line.color)))
}
