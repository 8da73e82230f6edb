"""Real clients on slow disks, dropped links and failing nodes."""
