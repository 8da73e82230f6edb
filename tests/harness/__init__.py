"""Starts nodes and load for the scripts that test or measure real processes."""
