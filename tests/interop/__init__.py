"""The suites of `scripts/interop`. Only `tests/` is on the module path, so no directory here shadows an installed package."""
