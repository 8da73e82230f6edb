"""Real clients during a rolling restart."""
