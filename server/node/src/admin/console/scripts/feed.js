// Requests data from the node, and keeps it current. Every part of the console uses a `Feed`, so
// this file has the only rules for refreshes, timeouts, staleness and errors:
//
// | Event                              | Data           | Next request           |
// | ---------------------------------- | -------------- | ---------------------- |
// | a response                         | replaced       | after `INTERVAL_MS`    |
// | no response for `SILENCE_MS`       | kept, as stale | after `TIMEOUT_MS`     |
// | a network or server error          | kept, as stale | after `INTERVAL_MS`    |
// | the login or permission is refused | dropped        | after `DENIED_WAIT_MS` |
// | the URL or the login changes       | dropped        | at once                |
//
// Feeds are independent, so a request that hangs delays no other.

const INTERVAL_MS = 1000
// A healthy node may wait 2 s for a leader that hangs.
const SILENCE_MS = 3000
const TIMEOUT_MS = 8000
// The node writes an audit line for each refusal.
const DENIED_WAIT_MS = 10_000

const NOT_RESPONDING = 'this node is not responding'

// `status` is the HTTP status code, or undefined if the node has not responded.
class RequestError extends Error {
  constructor(message, status) {
    super(message)
    this.status = status
    this.is_denial = status === 401 || status === 403
  }
}

// Keeps the digits of an integer that a JavaScript number would round.
const exact_integers = (_, value, context) =>
  Number.isInteger(value) && !Number.isSafeInteger(value) ? context?.source ?? value : value

// Returns the body of a response, or throws a `RequestError`.
export async function request(url, authorization, controller = new AbortController()) {
  // The header `X-Requested-With` turns off the browser's own password prompt.
  const headers = { 'X-Requested-With': 'console', ...(authorization && { authorization }) }
  const timer = setTimeout(() => controller.abort(), TIMEOUT_MS)
  let response, body
  try {
    response = await fetch(url, { headers, cache: 'no-store', signal: controller.signal })
    body = await response.text()
    if (response.headers.get('content-type') === 'application/json') {
      body = JSON.parse(body, exact_integers)
    }
  } catch {
    throw new RequestError(NOT_RESPONDING)
  } finally {
    clearTimeout(timer)
  }
  if (response.ok) return body
  const message = body.error ?? (body || `the request failed with status ${response.status}`)
  throw new RequestError(message, response.status)
}

// The wall clock also advances while the computer sleeps, but it can be set back.
const elapsed_ms = (since_ms) => Math.abs(Date.now() - since_ms)

export class Feed {
  // The last two responses, and the arrival time of the last one.
  data
  previous
  received_ms
  // The error of the last request.
  error

  #on_change
  #url
  #authorization
  // Aborts the request in flight.
  #controller
  // When the last request started or ended, and how long the next one waits after that end.
  #event_ms
  #wait_ms

  constructor(on_change) {
    this.#on_change = on_change
  }

  // Sends a request if one is due. A feed without a URL is idle.
  poll(url, authorization) {
    if (url !== this.#url || authorization !== this.#authorization) this.#reset(url, authorization)
    if (url && !this.#controller && elapsed_ms(this.#event_ms) >= this.#wait_ms) this.#refresh()
  }

  // Why the feed gets no data, or undefined.
  get problem() {
    if (this.error) return this.error.message
    return this.#controller && elapsed_ms(this.#event_ms) > SILENCE_MS ? NOT_RESPONDING : undefined
  }

  // Data also ages without a problem, because a hidden page sends no requests.
  get is_stale() {
    return Boolean(this.problem) || elapsed_ms(this.received_ms) > INTERVAL_MS + SILENCE_MS
  }

  #reset(url, authorization) {
    this.#controller?.abort()
    this.#controller = this.data = this.previous = this.received_ms = this.error = undefined
    this.#url = url
    this.#authorization = authorization
    this.#event_ms = this.#wait_ms = 0
  }

  async #refresh() {
    const controller = (this.#controller = new AbortController())
    this.#event_ms = Date.now()
    let data, error
    try {
      data = await request(this.#url, this.#authorization, controller)
    } catch (thrown) {
      error = thrown
    }
    // A reset has superseded this request.
    if (controller !== this.#controller) return
    this.#controller = undefined
    this.#event_ms = Date.now()
    this.#wait_ms = error?.is_denial ? DENIED_WAIT_MS : INTERVAL_MS
    this.error = error
    if (!error) [this.previous, this.data, this.received_ms] = [this.data, data, Date.now()]
    else if (error.is_denial) this.previous = this.data = this.received_ms = undefined
    this.#on_change()
  }
}
