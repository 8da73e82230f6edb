"""The spellings of endpoints, which the client shares with the CLI through HOLDFAST_ENDPOINTS."""

import unittest

import support  # noqa: F401 (finds the package)

from holdfast_client._platform import endpoints_of


class Endpoints(unittest.TestCase):
    def test_plaintext_url_names_its_host_and_port(self) -> None:
        # Regression: the scheme became part of the host name, and the call failed with a DNS error after its timeout.
        self.assertEqual(endpoints_of("http://a:7400/, HTTP://[::1]:7401,b:7402"), ["a:7400", "[::1]:7401", "b:7402"])

    def test_scheme_that_promises_tls_is_never_dropped(self) -> None:
        with self.assertRaisesRegex(ValueError, "pass `cacert`"):
            endpoints_of("https://a:7400")
