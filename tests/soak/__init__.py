"""The parts of `scripts/soak`: its checks, its record of results, and the runner."""
