// The tabs for administrators: sessions, watches, clients and quotas.

import { element, heading, link, note, span, table } from './dom.js'
import {
  bytes_of, date_time, duration, encoded, exact_size, name_of, number, quoted, size,
} from './format.js'
import { href, pager, with_query } from './place.js'

const session_list = {
  url: ({ after }) => with_query('/console/sessions', { after }),
  draw: ({ sessions, more }) => [
    heading('Sessions'),
    table(sessions, {
      key: (it) => it.session,
      empty: 'No open sessions.',
      columns: [
        ['Session', (it) => it.session],
        ['Label', (it) => it.label !== '' && name_of(it, 'label'), 'name'],
        ['User', (it) => it.user, 'text'],
        ['TTL', (it) => duration(it.ttl_ms)],
      ],
    }),
    pager('after', more && sessions.at(-1).session),
  ],
}

const lease_expiry = (it) => (it.expires_ms ? date_time(it.expires_ms) : 'within its TTL')

const lease_list = {
  url: ({ lease_after }) => with_query('/console/leases', { after: lease_after }),
  draw: ({ leases, more }) => [
    heading('etcd leases'),
    table(leases, {
      key: (it) => it.lease,
      empty: 'No leases.',
      columns: [
        ['Lease', (it) => it.lease, 'name'],
        ['TTL', (it) => duration(it.ttl_ms)],
        ['Expires unless renewed', lease_expiry],
      ],
    }),
    pager('lease_after', more && leases.at(-1).session),
  ],
}

export const sessions = { title: 'Sessions', panels: [session_list, lease_list] }

// Describes a watched range as its client has named it. Returns its kind and its keys.
function watch_scope(watch) {
  const [start, from] = [[...bytes_of(watch, 'from')], name_of(watch, 'from')]
  // The node ends an unbounded range at its reserved keys, which start with 32 bytes of 0xff.
  if (watch.to === undefined && /^$|^f{64}/.test(watch.to_hex ?? '')) {
    return start.some(Boolean) ? ['from key', from] : ['all keys', '']
  }
  const end = bytes_of(watch, 'to').join()
  if (end === [...start, 0].join()) return ['key', from]
  const last = start.findLastIndex((byte) => byte < 255)
  if (end === [...start.slice(0, last), start[last] + 1].join()) return ['prefix', from]
  return ['range', `${from} up to, but excluding, ${name_of(watch, 'to')}`]
}

const leader_hint = ({ node, leader, leader_address } = {}) =>
  leader && leader !== node && note(
    'Each node lists only its own watches. Native clients usually watch on the leader, ',
    `node ${leader} (${leader_address}), so also open that node's console.`)

export const watches = {
  title: 'Watches',
  panels: [{
    is_local: true,
    url: () => '/console/watches',
    draw: (page, { status }) => [
      heading('Key watches'),
      table(page.watches, {
        key: (it) => `${encoded(it, 'from')} ${encoded(it, 'to')}`,
        empty: 'No key watches on this node.',
        columns: [
          ['Scope', (it) => watch_scope(it)[0]],
          ['Keys', (it) => watch_scope(it)[1], 'name'],
          ['Watchers', (it) => number(it.count), 'number'],
        ],
      }),
      note('A watch is not listed while it receives events.',
        page.more && ' Only the first 100 ranges are shown.'),
      element('div', {}, leader_hint(status)),
      heading('ZooKeeper watches'),
      table(page.znodes, {
        key: (it) => it.path,
        empty: 'No ZooKeeper watches on this node.',
        columns: [
          ['Path', (it) => quoted(it.path), 'name'],
          ['Watchers', (it) => number(it.count), 'number'],
        ],
      }),
      page.more_znodes && note('Only the first 100 paths are shown.'),
    ],
  }],
}

const CLIENTS_MAX = 20
const ORDERS = ['requests', 'bytes', 'memory']

// Adds each client's `load`: its memory, and its rates since the previous response, or null.
function with_loads(page, previous) {
  const seconds = (page.clock_ms - previous?.clock_ms) / 1000
  // A client that a complete list lacked has connected since.
  const initial = previous?.clients.length < page.limit ? 0 : NaN
  return page.clients.map((client) => {
    const earlier = previous?.clients.find((it) => it.id === client.id)
    const rate = (count) => {
      const added = count(client) - (earlier ? count(earlier) : initial)
      return seconds > 0 && added >= 0 ? Math.round(added / seconds) : null
    }
    const requests = rate((it) => it.requests)
    const bytes = rate((it) => it.received_bytes + it.sent_bytes)
    return { ...client, load: { requests, bytes, memory: client.memory_bytes } }
  })
}

export const clients = {
  title: 'Clients',
  panels: [{
    is_local: true,
    url: () => '/console/clients',
    draw(page, { parameters, previous }) {
      const order = ORDERS.find((it) => it === parameters.order) ?? ORDERS[0]
      const order_link = (it) =>
        it === order ? element('strong', {}, it) : link(href({ order: it }), it)
      const rows = with_loads(page, previous).sort((a, b) => b.load[order] - a.load[order])
      return [
        element('p', { class: 'pager' }, 'Heaviest by', ORDERS.map(order_link)),
        table(rows.slice(0, CLIENTS_MAX), {
          key: (it) => it.id,
          empty: 'No clients on this node.',
          columns: [
            ['Client', (it) => it.address, 'name'],
            ['API', (it) => it.api],
            ['User', (it) => it.user, 'text'],
            ['Requests/s', (it) => number(it.load.requests) ?? '–', 'number'],
            ['Bytes/s', (it) => (it.load.bytes === null ? '–' : size(it.load.bytes)), 'number'],
            ['Memory', (it) => size(it.load.memory), 'number'],
            ['Watches', (it) => number(it.watches), 'number'],
          ],
        }),
        note(`The ${CLIENTS_MAX} heaviest connections to this node. `,
          element('code', {}, 'holdfast top'), ' covers all nodes.'),
      ]
    },
  }],
}

const quota_name = (it) =>
  it.prefix === '' ? '(all keys)' : name_of(it, it.znode ? 'znode' : 'prefix')
const of_limit = (limit, format) => limit !== null && ` of ${format(limit)}`
const quota_use = (it) =>
  span(it.percent_used >= 90 ? 'bad' : undefined, it.counting ? 'counting' : `${it.percent_used} %`)

export const quotas = {
  title: 'Quotas',
  panels: [{
    url: () => '/console/quotas',
    draw: (page) => table(page.quotas.toSorted((a, b) => b.percent_used - a.percent_used), {
      key: (it) => it.id,
      empty: 'No quotas.',
      columns: [
        ['Scope', (it) => (it.znode ? 'znode' : 'prefix')],
        ['Name', quota_name, 'name'],
        ['Keys', (it) => [number(it.keys), of_limit(it.keys_max, number)]],
        ['Bytes', (it) => [size(it.bytes), of_limit(it.bytes_max, exact_size)]],
        ['Used', quota_use],
        ['ID', (it) => it.id],
      ],
    }),
  }],
}
