// The console's frame: navigation, the header, the alerts, and the panels of the current tab.
//
// A tab has a `title`, an optional `search`, and `panels`. A panel is one view of one URL:
//
// - `url(parameters)` returns the URL for the reader's place, or nothing to hide the panel.
// - `draw(data, { parameters, status, previous })` returns the panel's content.
// - `is_local` marks data about this node, which is current even if the node has no leader.
// - `detail` marks an open item, which stays in view, and lists the parameters that Close removes.
//
// Panels have no timers and handle no errors: each gets a feed, and `show_panel` marks stale data.

import { $, element, note, sentence, update } from './dom.js'
import { Feed } from './feed.js'
import { date_time, decoded } from './format.js'
import { clients, quotas, sessions, watches } from './inspection.js'
import { authorization, listen_for_logins, show_login } from './login.js'
import { logs } from './logs.js'
import { overview } from './overview.js'
import { current_place, href, with_query } from './place.js'
import { keys, locks, znodes } from './store.js'

const TICK_MS = 250
const TABS = new Map(
  Object.entries({ overview, keys, logs, znodes, locks, sessions, watches, clients, quotas }),
)

const [status, user] = [new Feed(refresh), new Feed(refresh)]
// The last place in each tab, to which the tab's link returns.
const visited = new Map()
let tab_name, parameters
// The panels of the current tab, each with its feed and its element.
let views = []
// When this node last reported that it keeps up with a leader.
let serving_ms

function refresh() {
  if (document.hidden) return
  status.poll('/status')
  user.poll('/console/user', authorization)
  for (const { panel, feed } of views) feed.poll(panel.url(parameters), authorization)
  if (status.data?.availability === 'serving') serving_ms = status.received_ms
  show_login(user)
  show_node()
  show_alerts(views.map(show_panel))
}

function show_node() {
  const { node, role, availability, version, cluster_id, feature_level } = status.data ?? {}
  const name = node ? `node ${node}, ` : ''
  const state = status.is_stale ? 'state unknown' : node ? `${role}, ${availability}` : 'connecting'
  const release = node
    && `, version ${version}, cluster ${cluster_id.slice(0, 8)}, feature level ${feature_level}`
  update($('#node'), name, state, release)
  $('#node').classList.toggle('bad', status.is_stale || (availability ?? 'serving') !== 'serving')
  document.title = `${name}${state} · holdfast`
}

// A node without a leader still answers, but from a copy that the cluster may have left behind.
function replication_problem() {
  const availability = status.data?.availability ?? 'serving'
  if (availability === 'serving') return undefined
  return `this node is ${availability}, so its data may be out of date`
}

// Labels an element with the time of its data. Without a label, the data is current.
function mark_stale(node, label) {
  if (label) node.dataset.stale = label
  else delete node.dataset.stale
}

const stale_label = (ms) => (ms ? `Stale data from ${date_time(ms)}` : 'Stale data of unknown age')

// Draws a panel. Returns the problem that keeps the panel from being current, if there is one.
function show_panel(view) {
  const { panel, feed, node } = view
  node.hidden = !panel.url(parameters)
  const inputs = [feed.data, feed.error, status.data, user.data?.user, parameters]
  if (inputs.some((input, at) => input !== view.inputs[at])) {
    update(node, panel.detail && close_link(panel.detail), content(view))
  }
  view.inputs = inputs
  const lag = panel.is_local ? undefined : replication_problem()
  const problem = status.problem ?? feed.problem ?? lag
  const is_stale = feed.data !== undefined && (feed.is_stale || status.is_stale || lag)
  const has_lag = lag && (serving_ms ?? 0) < feed.received_ms
  mark_stale(node, is_stale && stale_label(has_lag ? serving_ms : feed.received_ms))
  return node.hidden || feed.error?.is_denial ? undefined : problem
}

function close_link(names) {
  const changes = Object.fromEntries(names.map((name) => [name, undefined]))
  return element('a', { href: href(changes), class: 'close' }, 'Close')
}

function content({ panel, feed: { data, previous, error } }) {
  if (data !== undefined) return panel.draw(data, { parameters, status: status.data, previous })
  if (!error) return note('Loading…')
  if (error.status === 401) return note('Sign in to see this data.')
  const { search } = TABS.get(tab_name)
  if (error.status !== 403 || !user.data?.user || !search || panel.detail) {
    return note(sentence(error.message))
  }
  const scope = parameters.prefix ? `the ${tab_name} with this prefix` : `all ${tab_name}`
  return note(`User ${user.data.user} may not list ${scope}. `,
    'Enter a prefix that this user may read.')
}

function show_alerts(panel_problems) {
  const problems = new Set([status.problem, ...panel_problems].filter(Boolean))
  const since = status.problem && status.data
    && ` Its last status is from ${date_time(status.received_ms)}.`
  const line = (problem) =>
    element('p', { class: 'alert' }, sentence(problem), problem === status.problem && since)
  update($('#problems'), [...problems].map(line))
  const warning = ({ name, message, remedy }) =>
    element('p', { class: name === 'quorum_lost' ? 'alert outage' : 'alert' },
      element('strong', {}, sentence(message)), ' ', sentence(remedy))
  const warnings = status.data?.warnings ?? []
  update($('#warnings'), warnings.map(warning))
  const is_stale = status.is_stale && warnings.length > 0
  mark_stale($('#warnings'), is_stale && stale_label(status.received_ms))
}

function open_tab(name) {
  tab_name = name
  for (const { feed } of views) feed.poll(undefined)
  const { panels, search } = TABS.get(name)
  views = panels.map((panel) => {
    const node = element('section', { class: panel.detail ? 'detail' : undefined })
    return { panel, node, feed: new Feed(refresh), inputs: [] }
  })
  $('#panels').replaceChildren(...views.map((view) => view.node))
  $('#search').hidden = !search
  $('#search [name=open]').hidden = !search?.item
  update($('#search label span'), search?.label)
}

function navigate() {
  const place = current_place()
  const name = TABS.has(place.tab) ? place.tab : 'overview'
  // Opening an item keeps a prefix that the user has typed but not submitted.
  if (name !== tab_name || place.parameters.prefix !== parameters.prefix) {
    $('#search input').value = decoded(place.parameters.prefix)
  }
  if (name !== tab_name) open_tab(name)
  parameters = place.parameters
  visited.set(name, with_query(`#${name}`, parameters))
  const tab_link = ([other, { title }]) => {
    const current = other === name ? 'page' : undefined
    return element('a', { href: visited.get(other) ?? `#${other}`, 'aria-current': current }, title)
  }
  update($('nav'), [...TABS].map(tab_link))
  refresh()
}

$('#search').addEventListener('submit', (event) => {
  event.preventDefault()
  const prefix = encodeURIComponent($('#search input').value.toWellFormed()) || undefined
  const item = event.submitter?.name === 'open' && { [TABS.get(tab_name).search.item]: prefix }
  location.hash = with_query(tab_name, { prefix, ...item })
})
listen_for_logins(refresh)
window.addEventListener('hashchange', navigate)
document.addEventListener('visibilitychange', refresh)
setInterval(refresh, TICK_MS)
navigate()
