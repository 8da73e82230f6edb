"""Continuous backup and point-in-time restore, against real object stores."""
