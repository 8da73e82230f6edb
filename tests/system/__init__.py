"""The parts of `scripts/upgrade` and `scripts/check-manual`."""
