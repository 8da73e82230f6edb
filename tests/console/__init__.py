"""The checks of `scripts/check-console`, which use the web console in headless Chromium.

browser  a WebDriver session, with what a reader does and sees
nodes    clusters with an admin port, and clients that create their data
outages  every tab while its data changes, and while its node hangs, dies and returns
logins   passwords, tokens, JWTs, client certificates and permissions
display  names, figures, long values, the reader's place and the layout
logs     the Logs tab
"""
