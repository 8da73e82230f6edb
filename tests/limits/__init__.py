"""The checks of `scripts/check-limits`, which run real nodes at their limits of disk space and memory.

resources   small volumes and memory cgroups, and a cluster whose nodes each have their own
records     data of several shapes, and a client that writes, verifies and deletes it
cycles      fills and drains a limit, with restarts and replacements while it is reached
space       the disk use of nodes that are not at a limit
figures     measured figures and their targets
"""
