"""The parts of `scripts/check-arm64`."""
