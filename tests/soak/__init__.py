"""The parts of `scripts/soak`: its checks, their inputs, the record of results, the schedule and the runner."""
