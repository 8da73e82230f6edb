// The web console. Data from the cluster is always inserted into the page as text, never as HTML.
'use strict'

const INTERVAL_MS = 1000
const SVG = 'http://www.w3.org/2000/svg'

// `series` is a field of a sample in /console/history.
const LINES = [
  { name: 'reads', series: 'read', color: 'first' },
  { name: 'writes', series: 'write', color: 'second' },
  { name: 'locks', series: 'lock', color: 'third' },
]
const CLUSTER_LINE = { name: 'writes of all nodes', series: 'cluster', color: 'fourth cluster' }
const DISK_LINE = { name: 'log writes', series: 'disk', color: 'fourth' }

// The upper bound of the last finite histogram bucket.
const LATENCY_US_MAX = 2 ** 23
const TICK_SECONDS = [1, 2, 5, 10, 15, 30, 60, 120, 300]

const $ = (selector, root = document) => root.querySelector(selector)

function element(name, { text, className, onclick } = {}, children = []) {
  const made = document.createElement(name)
  if (text !== undefined) made.textContent = text
  if (className) made.className = className
  if (onclick) made.addEventListener('click', onclick)
  made.append(...children)
  return made
}

// A cell is a text, a number, or an element.
function table(selector, headings, rows, nothing) {
  const cell = (name) => (content) => {
    const is_number = typeof content === 'number'
    const made = element(name, { className: is_number ? 'number' : '' })
    made.append(is_number ? content.toLocaleString('en') : content ?? '')
    return made
  }
  const lines = rows.map((row) => element('tr', {}, row.map(cell('td'))))
  const head = element('tr', {}, headings.map(cell('th')))
  if (lines.length === 0) {
    $(selector).replaceChildren(element('caption', { text: nothing, className: 'note' }))
    return
  }
  rows[0].forEach((content, column) => {
    if (typeof content === 'number') head.children[column].className = 'number'
  })
  $(selector).replaceChildren(element('thead', {}, [head]), element('tbody', {}, lines))
}

class AccessDenied extends Error {}

async function request(path) {
  let answer
  try {
    // A request that may prompt the user for a password has no timeout.
    const may_prompt = /^\/console\/(?!history|members)/.test(path)
    answer = await fetch(path, may_prompt ? {} : { signal: AbortSignal.timeout(8000) })
  } catch {
    throw new Error('This node is not responding.')
  }
  const is_json = answer.headers.get('content-type') === 'application/json'
  const body = is_json ? await answer.json() : await answer.text()
  const may_see = answer.status !== 401 && answer.status !== 403
  if (!answer.ok) throw new (may_see ? Error : AccessDenied)(is_json ? body.error : body)
  return body
}

// The server sends bytes that are not valid UTF-8 as hex, in a field with the suffix `_hex`.
const shown = (object, name) =>
  object[name] ?? (object[`${name}_hex`] === undefined ? '' : `0x${object[`${name}_hex`]}`)

const escaped = (object, name) =>
  object[name] === undefined
    ? object[`${name}_hex`].replace(/../g, '%$&')
    : encodeURIComponent(object[name])

const named = (text) => element('span', { text, className: 'name' })

const counted = (count, one, many = `${one}s`) => `${count.toLocaleString('en')} ${count === 1 ? one : many}`

const printable = (bytes) => bytes.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : '.')).join('')

// Formats bytes in rows with their offset, their hexadecimal digits and their text.
function hex_dump(bytes) {
  const width = document.body.clientWidth < 720 ? 8 : 16
  const hex = (number, digits) => number.toString(16).padStart(digits, '0')
  const lines = []
  for (let at = 0; at < bytes.length; at += width) {
    const row = bytes.slice(at, at + width)
    lines.push(`${hex(at, 4)}  ${row.map((byte) => hex(byte, 2)).join(' ').padEnd(3 * width)} ${printable(row)}`)
  }
  return lines.join('\n')
}

// Names a value that Kubernetes has stored. Its protobuf envelope starts with the API version and the kind.
function kubernetes_format(bytes) {
  if (printable(bytes.slice(0, 8)) === 'k8s:enc:') return 'encrypted Kubernetes object'
  const has_envelope = [0x6b, 0x38, 0x73, 0, 0x0a].every((byte, at) => bytes[at] === byte) && bytes[6] === 0x0a
  const kind_at = 8 + bytes[7]
  if (!has_envelope || bytes[kind_at] !== 0x12) return undefined
  const text = (length_at) => printable(bytes.slice(length_at + 1, length_at + 1 + bytes[length_at]))
  return `Kubernetes ${text(7)} ${text(kind_at + 1)} in protobuf`
}

// Shows a value as text, or as a dump if it is binary. Returns a description of its size and format.
function show_value(pre, object, name, size) {
  const text = object[name]
  // Protobuf can be valid UTF-8, so control characters also mark a value as binary.
  const is_binary = text === undefined || /[\0-\x08\x0b\x0e-\x1f]/.test(text)
  const bytes = !is_binary ? [] : text === undefined
    ? object[`${name}_hex`].match(/../g).map((digits) => parseInt(digits, 16))
    : [...new TextEncoder().encode(text)]
  pre.textContent = is_binary ? hex_dump(bytes) : text
  pre.className = is_binary ? 'dump' : ''
  const format = is_binary ? `, ${kubernetes_format(bytes) ?? 'binary'}` : ''
  return `${counted(size, 'byte')}${object.is_whole ? '' : ' (truncated to 64 KiB)'}${format}`
}

// The Swedish locale formats dates as YYYY-MM-DD.
const when = (ms) => new Date(ms).toLocaleString('sv')

function span(seconds) {
  if (seconds < 0.001) return `${Math.round(seconds * 1e6)} µs`
  if (seconds < 1) return `${Number((seconds * 1e3).toPrecision(2))} ms`
  if (seconds < 120) return `${Number(seconds.toPrecision(2))} s`
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`
  return `${Math.round(seconds / 3600)} h`
}

// Overview

function metric(metrics, name) {
  const line = metrics.split('\n').find((line) => line.startsWith(`${name} `))
  return line && Number(line.slice(name.length))
}

function svg(name, attributes, text) {
  const made = document.createElementNS(SVG, name)
  for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value)
  if (text !== undefined) made.textContent = text
  return made
}

// The smallest of 1, 2, 4, 6 or 8 times a power of ten that is at least `value`.
function round_up(value) {
  const unit = 10 ** Math.floor(Math.log10(value))
  return unit * ([1, 2, 4, 6, 8].find((factor) => factor * unit >= value) ?? 10)
}

// Ticks at round wall-clock times, as many as fit.
function time_axis(x, seconds, [left, right, top, bottom]) {
  const step = TICK_SECONDS.find((step) => ((right - left) * step) / seconds >= 70) ?? seconds
  const now = Date.now() / 1000
  const parts = []
  for (let age = now % step; age <= seconds; age += step) {
    parts.push(svg('line', { x1: x(age), x2: x(age), y1: top, y2: bottom + 4, class: 'grid' }))
    if (x(age) < left + 26) continue
    const time = new Date(Math.round(now - age) * 1000).toLocaleTimeString('en-GB')
    parts.push(svg('text', { x: x(age), y: bottom + 17, 'text-anchor': 'middle' }, time))
  }
  parts.push(svg('text', { x: (left + right) / 2, y: bottom + 33, 'text-anchor': 'middle' }, 'Local time'))
  return parts
}

// Plots the node's history over the full width. `value` returns null where there is no data.
function plot(selector, lines, value, label, least) {
  const box = $(selector)
  const [width, height] = [box.clientWidth, box.clientHeight]
  const [left, right, top, bottom] = [0, width - 60, 26, height - 38]
  const values = lines.map((line) => samples.map((sample) => value(sample[line.series], sample)))
  const most = round_up(Math.max(least, ...values.flat()))
  const seconds = samples.length > 0 ? (samples[0].age_ms + samples[0].duration_ms) / 1000 : 1
  const x = (age) => right - ((right - left) * age) / seconds
  const y = (it) => bottom - ((bottom - top) * it) / most
  const parts = [0, 0.5, 1].flatMap((share) => [
    svg('line', { x1: left, x2: right, y1: y(most * share), y2: y(most * share), class: 'grid' }),
    svg('text', { x: right + 8, y: y(most * share) + 4 }, share ? label(most * share) : '0'),
  ])
  parts.push(...time_axis(x, seconds, [left, right, top, bottom]))
  const legend = svg('text', { x: left, y: 12 })
  lines.forEach((line, index) => {
    const newest = values[index].at(-1) ?? null
    const text = `${line.name} ${newest === null ? '–' : label(newest)}`
    legend.append(svg('tspan', { dx: index ? 14 : 0, class: line.color }, text))
    // An interval without data ends a line. A line begins at the start of its first interval.
    let points = []
    const add = (age_ms, it) => points.push(`${x(age_ms / 1000).toFixed(1)},${y(it).toFixed(1)}`)
    for (const [at, it] of [...values[index], null].entries()) {
      if (it !== null) {
        if (points.length === 0) add(samples[at].age_ms + samples[at].duration_ms, it)
        add(samples[at].age_ms, it)
      } else if (points.length > 0) {
        parts.push(svg('polyline', { points: points.join(' '), class: line.color }))
        points = []
      }
    }
  })
  box.replaceChildren(legend, ...parts)
}

const MEMBER_STATES = {
  replicate: 'replicating',
  probe: 'probing',
  snapshot: 'receiving a snapshot',
  recovering: 'recovering, cannot vote',
}

function show_members({ source, members }) {
  const row = (member) => {
    const is_active = member.role === 'leader' || source === 'local'
    // A node is always connected to itself, so its own row shows why it does not serve.
    const is_unavailable = member.node === status.node && status.availability !== 'serving'
    const link = !member.connected ? 'unreachable' : is_active ? 'connected' : MEMBER_STATES[member.state] ?? member.state
    const text = is_unavailable ? status.availability : link
    const is_healthy = !is_unavailable && member.connected && (is_active || member.state === 'replicate')
    const lag = member.lag === null ? 'unknown' : counted(member.lag, 'entry', 'entries')
    const node = member.node === status.node ? `${member.node} (this node)` : String(member.node)
    const version = member.version ?? 'unknown'
    const holds_back = member.feature_level_max !== null && member.feature_level_max < status.feature_level_max
    const release = holds_back ? `${version} (feature level ${member.feature_level_max})` : version
    const role = member.priority ? `${member.role} (priority ${member.priority})` : member.role
    return [node, member.address, role, release, lag, element('span', { text, className: is_healthy ? 'good' : 'bad' })]
  }
  table('#members', ['Node', 'Address', 'Role', 'Version', 'Replication lag', 'Status'], members.map(row), '')
  $('#hint').textContent =
    source === 'leader' ? ''
      : status.leader_address
        ? `The leader (node ${status.leader}, ${status.leader_address}) is unreachable, so replication lag is unknown.`
        : 'This node has no leader, so replication lag is unknown. The table shows its own connections.'
}

let status
let samples = []

async function refresh_status() {
  status = await request('/status')
  $('#node').textContent = `node ${status.node}, ${status.role}, ${status.availability}, version ${status.version}, cluster ${status.cluster_id.slice(0, 8)}, feature level ${status.feature_level}`
  $('#node').className = status.availability === 'serving' ? '' : 'bad'
  document.title = `${status.role} ${status.node} · holdfast`
  show_warnings(status.warnings)
}

function show_warnings(warnings) {
  const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`
  const lines = warnings.map(({ name, message, remedy }) => {
    const className = name === 'quorum_lost' ? 'warning outage' : 'warning'
    return element('p', { className }, [element('strong', { text: sentence(message) }), ` ${sentence(remedy)}`])
  })
  // Redraw only after a change, so that a screen reader announces each warning once.
  if (lines.map((line) => line.textContent).join('') !== $('#warnings').textContent) $('#warnings').replaceChildren(...lines)
}

function show_plots(history) {
  samples = history.samples
  const rate = (point, sample) => (point.count * 1000) / Math.max(sample.duration_ms, 1)
  plot('#throughput', [...LINES, CLUSTER_LINE], rate, (it) => `${Math.round(it).toLocaleString('en')}/s`, 10)
  const latency = (us) => `${us === LATENCY_US_MAX ? '≥ ' : ''}${span(us / 1e6)}`
  plot('#latency', [...LINES, DISK_LINE], (point) => point.p99_us, latency, 1000)
}

// Draw each part when its data arrives, because the members and metrics requests block while the leader hangs.
async function overview() {
  if (!status) return
  await Promise.all([
    request('/console/history').then(show_plots),
    request('/console/members').then(show_members),
    request('/metrics').then(show_stats),
  ])
}

function show_stats(metrics) {
  const size = (name) => {
    const mib = (metric(metrics, name) ?? 0) / 1048576
    return mib < 10240 ? `${Math.round(mib)} MiB` : `${Math.round(mib / 1024).toLocaleString('en')} GiB`
  }
  const figures = {
    Keys: status.application_keys.toLocaleString('en'),
    Znodes: (metric(metrics, 'holdfast_znodes') ?? 0).toLocaleString('en'),
    Revision: status.revision.toLocaleString('en'),
    Sessions: status.sessions.toLocaleString('en'),
    Leases: (metric(metrics, 'holdfast_leases') ?? 0).toLocaleString('en'),
    Locks: status.locks.toLocaleString('en'),
    Connections: status.connections.toLocaleString('en'),
    Memory: size('holdfast_process_resident_memory_bytes'),
    'Disk used': size('holdfast_disk_used_bytes'),
    'Disk free': size('holdfast_disk_free_bytes'),
  }
  $('#figures').replaceChildren(
    ...Object.entries(figures).map(([name, value]) =>
      element('div', {}, [element('dt', { text: name }), element('dd', { text: value })])),
  )
}

// A paginated list. Each page continues after the last row of the previous one.

class List {
  // `cursor` returns the pagination cursor for the rows after a given row.
  constructor(section, path, name, cursor, render) {
    Object.assign(this, { section, path, name, cursor, render, query: '', rows: [], reads: 0, is_paged: false })
    $('button.more', $(section))?.addEventListener('click', () => show(() => this.next_page()))
  }

  // Appends a page to `earlier` rows. A newer read supersedes this one, so that a slow refresh cannot undo a click.
  async read(earlier, after) {
    const separator = this.query && after ? '&' : ''
    const read = ++this.reads
    this.is_paged = earlier.length > 0
    const answer = await request(`${this.path}?${this.query}${separator}${after}`)
    if (read !== this.reads) return
    $('.more', $(this.section)).hidden = !answer.more
    this.rows = earlier.concat(answer[this.name])
    this.render(this.rows, answer)
  }

  begin() {
    return this.read([], '')
  }

  next_page() {
    return this.read(this.rows, `after=${this.cursor(this.rows.at(-1))}`)
  }
}

const ends = (item) =>
  item.lease ? `with lease ${item.lease}` : item.session ? `with session ${item.session}` : item.expires_ms ? when(item.expires_ms) : ''

const keys = new List('#keys', '/console/keys', 'items', (item) => escaped(item, 'key'), (rows) => {
  const row = (item) => [
    element('button', { text: shown(item, 'key'), className: 'name', onclick: () => show(() => open_key(item)) }),
    item.version, item.mod_revision, item.create_revision, ends(item),
  ]
  table('#key-rows', ['Key', 'Version', 'Mod revision', 'Create revision', 'Expires'], rows.map(row), 'No keys match.')
})

async function open_key(item) {
  const key = await request(`/console/key?key=${escaped(item, 'key')}`)
  const value = $('#value')
  value.hidden = false
  $('h2', value).textContent = shown(item, 'key')
  $('pre', value).hidden = !key
  $('p', value).textContent = key ? show_value($('pre', value), key, 'value', key.value_bytes) : 'The key has been deleted.'
  value.scrollIntoView({ block: 'nearest' })
}

const znode_link = (text, path) =>
  element('button', { text, className: 'name', onclick: () => show(() => open_znode(path)) })

// The znode whose children are listed, and the part of the last answer that is on the page.
let znode_path = '/'
let znode_drawn

function open_znode(path) {
  znode_path = path
  znodes.query = `path=${encodeURIComponent(path)}`
  return znodes.begin()
}

// Shows the data of a znode, and returns a description of the znode.
function show_znode(znode) {
  $('#znode-data').hidden = !znode?.data_length
  if (!znode) return znode_path === '/' ? 'No ZooKeeper client has used this cluster.' : 'The znode has been deleted.'
  if (znode.is_protected) return 'An ACL protects this znode. To see it, enable authentication and log in with the backup permission.'
  const owner = znode.ephemeral_owner ? ` (session ${znode.ephemeral_owner})` : ''
  const size = show_value($('#znode-data'), znode, 'data', znode.data_length)
  return `${znode.mode}${owner}, version ${znode.version}, ${size}, ACL ${znode.acl.join(', ')}`
}

const znodes = new List('#znodes', '/console/znodes', 'children', (it) => escaped(it, 'path'), (rows, { znode }) => {
  // Redraw only after a change, so that a refresh keeps the user's text selection.
  const drawn = JSON.stringify([znode_path, znode, rows])
  if (drawn === znode_drawn) return
  znode_drawn = drawn
  const names = znode_path.split('/').filter((name) => name)
  const ancestor = (name, depth) => znode_link(`${depth ? '/' : ''}${name}`, `/${names.slice(0, depth + 1).join('/')}`)
  $('#znode-path').replaceChildren(znode_link('/', '/'), ...names.map(ancestor))
  $('#znode-note').textContent = show_znode(znode)
  const row = (child) => [
    znode_link(child.path.slice(child.path.lastIndexOf('/') + 1), child.path),
    child.is_protected ? 'protected' : child.mode, child.num_children, child.data_length, child.version, child.mtime ? when(child.mtime) : '',
  ]
  table('#znode-rows', ['Child', 'Mode', 'Children', 'Bytes', 'Version', 'Modified'], rows.map(row), znode && !znode.is_protected ? 'No children.' : '')
})

const claimant = (claim) => {
  const mode = claim.mode === 'exclusive' ? '' : `, ${claim.mode}`
  const since = claim.since_ms ? ` since ${when(claim.since_ms)}` : ''
  const token = claim.token ? `, fencing token ${claim.token}` : ''
  return element('div', { text: `${shown(claim, 'label') || 'unnamed'} (session ${claim.session})${since}${token}${mode}` })
}

function claims(list, count) {
  const rest = count - list.length
  return element('div', {}, [...list.map(claimant), ...(rest > 0 ? [`and ${rest.toLocaleString('en')} more`] : [])])
}

const locks = new List('#locks', '/console/locks', 'locks', (lock) => escaped(lock, 'name'), (rows) => {
  const row = (lock) => [
    named(shown(lock, 'name')),
    lock.closed_until_ms ? `lock delay until ${when(lock.closed_until_ms)}` : claims(lock.holders, lock.holder_count),
    claims(lock.waiters, lock.waiter_count),
  ]
  table('#lock-rows', ['Lock', 'Holders', 'Waiters, in queue order'], rows.map(row), 'No matching locks are held or awaited.')
})

const sessions = new List('#session-list', '/console/sessions', 'sessions', (it) => it.session, (rows) => {
  const row = (session) => [String(session.session), shown(session, 'label'), session.user ?? '', span(session.ttl_ms / 1000)]
  table('#session-rows', ['Session', 'Label', 'User', 'TTL'], rows.map(row), 'No open sessions.')
})

const leases = new List('#lease-list', '/console/leases', 'leases', (it) => it.session, (rows) => {
  const row = (lease) => [named(lease.lease), span(lease.ttl_ms / 1000), lease.expires_ms ? when(lease.expires_ms) : 'within its TTL']
  table('#lease-rows', ['Lease', 'TTL', 'Expires unless renewed'], rows.map(row), 'No leases.')
})

const watches = new List('#watches', '/console/watches', 'watches', undefined, (rows, answer) => {
  const row = (watch) => [named(shown(watch, 'from') || '(first key)'), named(shown(watch, 'to') || '(no end)'), watch.count]
  table('#watch-rows', ['Range start', 'Range end (exclusive)', 'Watchers'], rows.map(row), 'No key watches on this node.')
  const paths = answer.znodes.map((watch) => [named(watch.path), watch.count])
  table('#znode-watch-rows', ['Path', 'Watchers'], paths, 'No ZooKeeper watches on this node.')
  $('#more-znode-watches').hidden = !answer.more_znodes
})

function byte_size(bytes) {
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10))
  return `${Math.floor((bytes / 1024 ** power) * 10) / 10} ${['B', 'KiB', 'MiB', 'GiB', 'TiB'][power]}`
}

// The previous list of clients, from which the rates follow.
let last_clients

async function show_clients() {
  const [answer, before] = [await request('/console/clients'), last_clients]
  last_clients = answer
  const seconds = (answer.clock_ms - before?.clock_ms) / 1000
  const rated = answer.clients.map((client) => {
    // A client that a complete list lacked has connected since.
    const is_new = before?.clients.length < answer.limit
    const earlier = before?.clients.find((it) => it.id === client.id)
    const rate = (count) => {
      const added = count(client) - (earlier ? count(earlier) : is_new ? 0 : NaN)
      return seconds > 0 && added >= 0 ? Math.round(added / seconds) : null
    }
    return { ...client, request_rate: rate((it) => it.requests), byte_rate: rate((it) => it.received_bytes + it.sent_bytes) }
  })
  const order = $('#clients select').value
  const row = (it) => [
    named(it.address ?? ''), it.api, it.user, it.request_rate ?? '–', it.byte_rate === null ? '–' : byte_size(it.byte_rate), byte_size(it.memory_bytes), it.watches,
  ]
  const rows = rated.sort((one, other) => other[order] - one[order]).slice(0, 20).map(row)
  table('#client-rows', ['Client', 'API', 'User', 'Requests/s', 'Bytes/s', 'Memory', 'Watches'], rows, 'No clients on this node.')
}

async function show_quotas() {
  const { quotas } = await request('/console/quotas')
  const of = (used, max, format) => (max === null ? format(used) : `${format(used)} of ${format(max)}`)
  const row = (it) => [
    it.znode ? 'znode' : 'prefix', named(it.znode ?? (shown(it, 'prefix') || '(all keys)')),
    of(it.keys, it.keys_max, (count) => count.toLocaleString('en')), of(it.bytes, it.bytes_max, byte_size),
    element('span', { text: it.counting ? 'counting' : `${it.percent_used} %`, className: it.percent_used >= 90 ? 'bad' : '' }), it.id,
  ]
  const rows = quotas.sort((one, other) => other.percent_used - one.percent_used).map(row)
  table('#quota-rows', ['Scope', 'Name', 'Keys', 'Bytes', 'Used', 'ID'], rows, 'No quotas.')
}

// Navigation and error display.

const PARTS = {
  overview: { show: overview, is_live: () => true },
  keys: { show: () => keys.begin(), is_live: () => false },
  // Stop refreshing once the user has loaded more pages, because a refresh would discard them.
  locks: { show: () => locks.begin(), is_live: () => !locks.is_paged },
  znodes: { show: () => znodes.begin(), is_live: () => !znodes.is_paged },
  sessions: { show: () => sessions.begin().then(() => leases.begin()), is_live: () => false },
  watches: { show: () => watches.begin(), is_live: () => true },
  clients: { show: show_clients, is_live: () => true },
  quotas: { show: show_quotas, is_live: () => true },
}

const current = () => (location.hash.slice(1) in PARTS ? location.hash.slice(1) : 'overview')
let connection_error = ''
let problem

function show_error() {
  // Most users may read only some prefixes, so suggest entering one.
  const is_named = problem instanceof AccessDenied && $('input', $(`#${current()}`))
  const text = connection_error || (is_named ? `${problem.message}. Enter a prefix that you have permission to read.` : problem?.message)
  $('#problem').hidden = !text
  $('#problem').textContent = text ?? ''
}

async function show(act) {
  const part = current()
  let found
  try {
    await act()
  } catch (error) {
    found = error
  }
  // The user may have switched to another section during the request.
  if (part !== current()) return
  problem = found
  show_error()
}

async function poll() {
  if (!document.hidden) {
    try {
      await refresh_status()
      connection_error = ''
    } catch (error) {
      connection_error = error.message
    }
    show_error()
    const part = PARTS[current()]
    // Stop polling after an authorization error, so that the browser does not keep prompting for a password.
    if (!connection_error && !(problem instanceof AccessDenied) && part.is_live()) await show(part.show)
  }
  setTimeout(poll, INTERVAL_MS)
}

function navigate() {
  for (const name of Object.keys(PARTS)) $(`#${name}`).hidden = name !== current()
  for (const link of document.querySelectorAll('nav a')) {
    if (link.hash === `#${current()}`) link.setAttribute('aria-current', 'page')
    else link.removeAttribute('aria-current')
  }
  problem = undefined
  show(PARTS[current()].show)
}

for (const list of [keys, locks]) {
  $('form', $(list.section)).addEventListener('submit', (event) => {
    event.preventDefault()
    list.query = `prefix=${encodeURIComponent(event.target.elements.prefix.value)}`
    $('#value').hidden = true
    show(() => list.begin())
  })
}
window.addEventListener('hashchange', navigate)
navigate()
poll()
