"""The parts of `scripts/costs`.

server     the workloads on three nodes, and their counts per request
lockstep   a cluster under callgrind, whose clock and scheduling do not depend on the machine
callgrind  the counts in a profile
client     the allocations of the Rust client
cluster    the counts of nodes that run at full speed
baseline   the files in bench/, and the verdict
"""
