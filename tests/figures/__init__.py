"""The parts of `scripts/figures`: its commands, their results, and the text that it writes into the documents."""
