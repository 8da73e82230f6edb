// Signs the user in and out. A password or token stays in this page's memory, and is never stored.

import { $, sentence, update } from './dom.js'
import { request } from './feed.js'

const form = $('#login')

// The `Authorization` header of all requests, if the user has signed in with the form.
export let authorization
// Whether a user with a certificate has asked for the form.
let is_switching = false
// Why the node has refused or ended the last login.
let refusal

function header_of({ user, password, token }) {
  const text = token.value.trim()
  if (/[^ -~]/.test(text)) throw new Error('a token has only ASCII characters')
  if (text) return `Bearer ${text}`
  if (!user.value) throw new Error('enter a user and a password, or a token')
  const bytes = new TextEncoder().encode(`${user.value}:${password.value}`)
  return `Basic ${btoa(String.fromCharCode(...bytes))}`
}

async function sign_in() {
  try {
    const header = header_of(form.elements)
    await request('/console/user', header)
    authorization = header
    is_switching = false
    form.reset()
  } catch (error) {
    refusal = error.message
  }
}

export function listen_for_logins(on_change) {
  form.addEventListener('submit', async (event) => {
    event.preventDefault()
    refusal = undefined
    on_change()
    await sign_in()
    on_change()
  })
  $('#account').addEventListener('click', () => {
    is_switching = !authorization && !is_switching
    authorization = refusal = undefined
    on_change()
  })
}

// Shows who is signed in, or the form. `feed` is the feed of `/console/user`.
export function show_login(feed) {
  const rejection = feed.error?.status === 401 ? feed.error.message : undefined
  // Repeating a password that has changed would count as failed logins.
  if (rejection && authorization) {
    authorization = undefined
    refusal = `you were signed out: ${rejection}`
  }
  const { user, method, requires_login } = feed.data ?? {}
  update($('#user'), user && `Signed in as ${user} with a ${method}`)
  const action = authorization ? 'Sign out' : is_switching ? 'Cancel' : user && 'Switch user'
  update($('#account'), action)
  $('#account').hidden = !action
  const message = refusal ?? rejection
  form.hidden = Boolean(authorization) || !(message || is_switching || (requires_login && !user))
  update($('#refusal'), message && sentence(message))
}
