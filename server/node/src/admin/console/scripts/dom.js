// Builds and updates the page. Data from the cluster is always inserted as text, never as HTML.

export const $ = (selector) => document.querySelector(selector)

const SVG = 'http://www.w3.org/2000/svg'

// Flattens nested lists of nodes and texts, and drops the parts that a condition has turned off.
const present = (children) => children.flat(Infinity).filter((child) => child || child === 0)

function fill(node, attributes, children) {
  for (const [name, value] of Object.entries(attributes)) {
    if (value !== undefined) node.setAttribute(name, value)
  }
  node.append(...present(children))
  return node
}

export const element = (name, attributes, ...children) =>
  fill(document.createElement(name), attributes, children)

export const svg = (name, attributes, ...children) =>
  fill(document.createElementNS(SVG, name), attributes, children)

export const span = (classes, ...children) => element('span', { class: classes }, children)
export const link = (href, ...children) => element('a', { href }, children)
export const heading = (...children) => element('h2', {}, children)
export const note = (...children) => element('p', { class: 'note' }, children)

// Formats a message of the server as a sentence, with the parts in backticks as code.
export function sentence(message) {
  const text = message.trim().replace(/^./, (first) => first.toUpperCase()).replace(/\.?$/, '.')
  return text.split(/`([^`]*)`/).map((part, at) => (at % 2 ? element('code', {}, part) : part))
}

// A column is a heading, a function that returns the cell of an item, and an optional CSS class.
// `key` identifies an item across updates, and `empty` replaces a table without items.
export function table(items, { key, empty, columns }) {
  if (items.length === 0) return note(empty)
  const head = columns.map(([title, , classes]) => element('th', { class: classes }, title))
  const cells = (item) =>
    columns.map(([, cell, classes]) => element('td', { class: classes }, cell(item)))
  const rows = items.map((item) => element('tr', { 'data-key': key(item) }, cells(item)))
  const parts = [element('thead', {}, element('tr', {}, head)), element('tbody', {}, rows)]
  return element('div', { class: 'table' }, element('table', {}, parts))
}

// A grid of labeled values.
export function figures(values) {
  const figure = ([name, value]) =>
    element('div', {}, element('dt', {}, name), element('dd', {}, value))
  return element('dl', { class: 'figures' }, Object.entries(values).map(figure))
}

// Makes `children` the content of `parent`. Unchanged nodes stay in place, so that an update keeps
// the selection, the focus and the scroll positions, and a screen reader announces only changes.
export function update(parent, ...children) {
  update_children(parent, element('div', {}, children))
}

// Pairs each child with its identity: its tag, and its `data-key` or else its position.
const identified = (parent) =>
  [...parent.childNodes].map((node, at) => [`${node.nodeName} ${node.dataset?.key ?? at}`, node])

function update_children(parent, model) {
  const [existing, wanted] = [new Map(identified(parent)), identified(model)]
  const kept = new Set(wanted.map(([id]) => existing.get(id)))
  for (const node of [...parent.childNodes]) if (!kept.has(node)) node.remove()
  let next = parent.firstChild
  for (const [id, node] of wanted) {
    const old = existing.get(id)
    existing.delete(id)
    if (old) update_node(old, node)
    if (old === next) next = next.nextSibling
    else parent.insertBefore(old ?? node, next)
  }
}

function update_node(node, model) {
  if (node.isEqualNode(model)) return
  if (node instanceof Text) {
    node.data = model.data
    return
  }
  for (const name of node.getAttributeNames()) {
    if (!model.hasAttribute(name)) node.removeAttribute(name)
  }
  for (const { name, value } of model.attributes) node.setAttribute(name, value)
  update_children(node, model)
}
