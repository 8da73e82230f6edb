// The reader's place: the tab, with its prefix, page and open item. The place is the fragment of
// the URL, as in `#keys?prefix=app%2F&key=app%2Fa`, so it survives a reload and has a history.
//
// Parameters stay percent-encoded, because they may hold bytes that are not UTF-8.

import { element, link } from './dom.js'

export function current_place() {
  const [, tab, query] = location.hash.match(/^#?([^?]*)\??(.*)/s)
  const pairs = query.split('&').map((pair) => pair.match(/^(\w+)=(.*)/s)?.slice(1))
  return { tab, parameters: Object.fromEntries(pairs.filter(Boolean)) }
}

// Appends the parameters that are defined to a path.
export function with_query(path, parameters) {
  const defined = Object.entries(parameters).filter(([, value]) => value !== undefined)
  return defined.length > 0 ? `${path}?${defined.map((pair) => pair.join('=')).join('&')}` : path
}

// The address of the current place with some parameters changed. `undefined` removes a parameter.
export function href(changes) {
  const { tab, parameters } = current_place()
  return with_query(`#${tab}`, { ...parameters, ...changes })
}

// Links to the first page and the next page. `parameter` holds the cursor, and `next` is the cursor
// of the next page, if there is one.
export function pager(parameter, next, [first_label, next_label] = ['First page', 'Next page']) {
  const is_first = current_place().parameters[parameter] === undefined
  return element('p', { class: 'pager' },
    !is_first && link(href({ [parameter]: undefined }), first_label),
    next && link(href({ [parameter]: next }), next_label))
}
