"""Names, figures, long values, the reader's place and the layout."""

from harness.checks import require

from console.browser import FIND_TEXT, Browser
from console.nodes import Nodes

MARKUP = "<img src=x onerror=alert(1)><b>bold"
PHONE = (360, 700)


def ttls_are_exact(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        for ttl in ("105s", "9000s"):
            nodes.spawn("session", f"--ttl={ttl}")
        browser.open(nodes.url("sessions"))
        browser.wait_for("1 min 45 s", "2 h 30 min")


def different_keys_look_different(program: str, browser: Browser) -> None:
    keys = ["a b", "a  b", "a b ", " a b", "a\tb", "a\nb", "a\N{NO-BREAK SPACE}b", "a\N{ZERO WIDTH SPACE} b", '"a b "', "0xff", MARKUP]
    with Nodes(program).running() as nodes:
        nodes.put_all(keys, MARKUP)
        nodes.feed('[{"put": {"key_hex": "ff", "value": "of a binary key"}}]', "txn")
        browser.open(nodes.url("keys"))
        browser.wait_for(MARKUP)
        names = browser.script("return [...document.querySelectorAll('main td:first-child')].map((it) => it.innerText)")
        require(len({"".join(name.replace(" ", "_").split()) for name in names}) == len(keys) + 1, f"some keys look alike: {names}")
        require(all(name.isascii() and name.isprintable() for name in names), f"a key has an invisible character: {names}")
        browser.click("0xff")
        browser.wait_for("of a binary key")
        browser.click(MARKUP)
        browser.wait("the value is shown as text", lambda: browser.text("pre") == MARKUP)
        require(browser.count("img, b") == 0, "a key or a value became markup")


def watches_are_shown_as_their_clients_named_them(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        for selection in (["one"], ["--prefix=app/"], ["--from=k", "--to=m"]):
            nodes.spawn("watch", *selection)
        browser.open(nodes.url("watches"))
        browser.wait_for("key\tone\t1", "prefix\tapp/\t1", "range\tk up to, but excluding, m\t1")


def long_values_are_shown_in_parts(program: str, browser: Browser) -> None:
    value = "x" + "é" * 40_000 + "the end"
    with Nodes(program).running() as nodes:
        nodes.put_all(["long"], value)
        nodes.create_znode("/long", value)
        nodes.feed(value, "log", "append", "long", "--lines")
        position = str(nodes.cli("log", "list")["logs"][0]["last"])
        for tab, links in (("keys", ["long"]), ("znodes", ["long"]), ("logs", ["long", position])):
            browser.open(nodes.url(tab))
            for link in links:
                browser.click(link)
            browser.wait_for("Next part")
            first = browser.text("pre")
            browser.click("Next part")
            browser.wait_for("the end", without="Next part")
            require(first + browser.text("pre") == value, f"the parts in the tab {tab} do not add up to the value")


def opening_a_value_keeps_the_scroll_position(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.put_all((f"key/{it:03}" for it in range(100)), "the content")
        browser.open(nodes.url("keys"))
        browser.wait_for("key/099")
        browser.script(FIND_TEXT + "found.scrollIntoView({ block: 'center' })", "key/030")
        scrolled = browser.script("return scrollY")
        browser.click("key/030")
        browser.wait("the value is in view", lambda: browser.is_in_view("the content"))
        require(browser.script("return scrollY") == scrolled, "the list has scrolled")
        browser.click("Close")
        browser.wait_for(without="the content")
        require(browser.script("return scrollY") == scrolled, "the list has scrolled")


def reload_keeps_the_prefix_and_the_open_value(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.put_all(["a&b=%41 +#?/key", "other"], "the content")
        browser.open(nodes.url("keys"))
        browser.search("a&b=%41 +#?")
        browser.wait_for("/key", without="other")
        browser.click("a&b=%41 +#?/key")
        browser.wait_for("the content")
        browser.call("POST", "/refresh", {})
        browser.wait_for("Mod revision", "the content", without="other")
        require(browser.script("return document.querySelector('[name=prefix]').value") == "a&b=%41 +#?", "the input lost the prefix")


def refresh_keeps_the_selection(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        nodes.spawn("lock", "selected")
        browser.open(nodes.url("locks"))
        browser.wait_for("selected")
        selection = browser.script(FIND_TEXT + "getSelection().selectAllChildren(found); return getSelection().toString()", "selected")
        nodes.spawn("lock", "earlier")
        browser.wait_for("earlier")
        require(selection and browser.script("return getSelection().toString()") == selection, "the selection is lost")


def page_fits_a_phone(program: str, browser: Browser) -> None:
    long = "k" * 250
    with Nodes(program).running() as nodes:
        nodes.run("put", "k" * 600, "v" * 600)
        nodes.run("log", "append", long, long)
        nodes.run("quota", "set", "--prefix=tenant-a/", "--keys=100000", "--bytes=1GiB")
        nodes.create_znode(f"/{long}")
        for tab, link, text in (
            ("keys", "k" * 600, "v" * 600),
            ("logs", long, "Stored"),
            ("znodes", long, "ACL"),
            ("overview", "", "Status"),
        ):
            browser.open(nodes.url(tab), PHONE)
            if link:
                browser.click(link)
            browser.wait_for(text)
            width = browser.script("return document.documentElement.scrollWidth")
            require(width <= PHONE[0], f"the tab {tab} is {width} pixels wide")
        browser.click("Quotas")
        browser.wait_for("tenant-a/", "of 100,000", "of 1 GiB")
        height = browser.script(FIND_TEXT + "return found.closest('tr').offsetHeight", "tenant-a/")
        require(height < 60, f"a quota's row is {height} pixels high")


def malformed_addresses_show_a_page(program: str, browser: Browser) -> None:
    with Nodes(program).running() as nodes:
        for fragment, text in (
            ("constructor", "Members"),
            ("__proto__?__proto__=1&&=", "Members"),
            ("keys?prefix=%ff%&key=%", "The key does not exist"),
            ("sessions?after=x", "must be a non-negative integer"),
            ("znodes?path=relative", "Expected an absolute path"),
            ("clients?order=constructor", "Heaviest by"),
        ):
            browser.open(nodes.url(fragment))
            browser.wait_for(text)


CHECKS = [
    ttls_are_exact,
    different_keys_look_different,
    watches_are_shown_as_their_clients_named_them,
    long_values_are_shown_in_parts,
    opening_a_value_keeps_the_scroll_position,
    reload_keeps_the_prefix_and_the_open_value,
    refresh_keeps_the_selection,
    page_fits_a_phone,
    malformed_addresses_show_a_page,
]
