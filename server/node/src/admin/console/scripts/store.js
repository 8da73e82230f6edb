// The tabs for named data: keys, znodes and locks.

import { element, heading, link, note, span, table } from './dom.js'
import { date_time, decoded, encoded, name_of, number, quoted } from './format.js'
import { href, pager, with_query } from './place.js'
import { value_view } from './value.js'

function expiry({ lease, session, expires_ms }) {
  if (lease) return `with lease ${lease}`
  if (session) return `with session ${session}`
  return expires_ms ? date_time(expires_ms) : ''
}

const key_link = (item) =>
  link(href({ key: encoded(item, 'key'), offset: undefined }), name_of(item, 'key'))

const key_list = {
  url: ({ prefix, after }) => with_query('/console/keys', { prefix, after }),
  draw: ({ items, more }) => [
    table(items, {
      key: (item) => encoded(item, 'key'),
      empty: 'No keys match.',
      columns: [
        ['Key', key_link, 'name'],
        ['Version', (item) => number(item.version), 'number'],
        ['Mod revision', (item) => number(item.mod_revision), 'number'],
        ['Create revision', (item) => number(item.create_revision), 'number'],
        ['Expires', expiry],
      ],
    }),
    pager('after', more && encoded(items.at(-1), 'key')),
  ],
}

const key_value = {
  detail: ['key', 'offset'],
  url: ({ key, offset }) => key !== undefined && with_query('/console/key', { key, offset }),
  draw: (item, { parameters }) => [
    heading(span('name', item ? name_of(item, 'key') : quoted(decoded(parameters.key)))),
    item ? value_view(item, 'value', item.value_bytes) : note('The key does not exist.'),
  ],
}

export const keys = {
  title: 'Keys',
  search: { label: 'Key or prefix', item: 'key' },
  panels: [key_list, key_value],
}

const znode_link = (text, path) => link(`#znodes?path=${encodeURIComponent(path)}`, text)

function breadcrumbs(path) {
  const names = path.split('/').filter(Boolean)
  const ancestor = (name, depth) =>
    [depth > 0 && '/', znode_link(quoted(name), `/${names.slice(0, depth + 1).join('/')}`)]
  return heading(span('name', znode_link('/', '/'), names.map(ancestor)))
}

function znode_view({ znode, children, more }, path) {
  if (!znode) {
    if (path === '/') return note('No ZooKeeper client has used this cluster.')
    return note('The znode does not exist.')
  }
  if (znode.is_protected) {
    return note('An ACL protects this znode. ',
      'To see it, enable authentication and sign in with the backup permission.')
  }
  const owner = znode.ephemeral_owner ? ` (session ${znode.ephemeral_owner})` : ''
  return [
    note(`${znode.mode}${owner}, version ${znode.version}, ACL ${znode.acl.join(', ')}`),
    element('div', {}, value_view(znode, 'data', znode.data_length)),
    table(children, {
      key: (child) => child.path,
      empty: 'No children.',
      columns: [
        ['Child', (child) => znode_link(quoted(child.path.split('/').at(-1)), child.path), 'name'],
        ['Mode', (child) => (child.is_protected ? 'protected' : child.mode)],
        ['Children', (child) => number(child.num_children), 'number'],
        ['Bytes', (child) => number(child.data_length), 'number'],
        ['Version', (child) => number(child.version), 'number'],
        ['Modified', (child) => child.mtime > 0 && date_time(child.mtime)],
      ],
    }),
    pager('after', more && encoded(children.at(-1), 'path')),
  ]
}

export const znodes = {
  title: 'Znodes',
  panels: [{
    url: ({ path, after, offset }) => with_query('/console/znodes', { path, after, offset }),
    draw(page, { parameters }) {
      const path = decoded(parameters.path ?? '/')
      return [breadcrumbs(path), znode_view(page, path)]
    },
  }],
}

function claims(list, count) {
  const line = (claim) => element('div', { 'data-key': claim.session },
    claim.label === '' ? 'unnamed' : name_of(claim, 'label'),
    ` (session ${claim.session})`,
    claim.since_ms > 0 && ` since ${date_time(claim.since_ms)}`,
    claim.token && `, fencing token ${claim.token}`,
    claim.mode !== 'exclusive' && `, ${claim.mode}`)
  return [list.map(line), count > list.length && `and ${number(count - list.length)} more`]
}

const holders = (lock) =>
  lock.closed_until_ms
    ? `lock delay until ${date_time(lock.closed_until_ms)}`
    : claims(lock.holders, lock.holder_count)

export const locks = {
  title: 'Locks',
  search: { label: 'Lock name prefix' },
  panels: [{
    url: ({ prefix, after }) => with_query('/console/locks', { prefix, after }),
    draw: ({ locks, more }) => [
      table(locks, {
        key: (lock) => encoded(lock, 'name'),
        empty: 'No matching locks are held or awaited.',
        columns: [
          ['Lock', (lock) => name_of(lock, 'name'), 'name'],
          ['Holders', holders, 'text'],
          ['Waiters, in queue order', (lock) => claims(lock.waiters, lock.waiter_count), 'text'],
        ],
      }),
      pager('after', more && encoded(locks.at(-1), 'name')),
    ],
  }],
}
