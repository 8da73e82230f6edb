"""What all Python tests of real processes share. It needs only the standard library.

checks      assertions, waiting, and reports of results
processes   commands, and background processes with logs
network     free ports, HTTP probes and certificates
servers     a group of servers with a leader, and faults for it
cluster     such a group of holdfast nodes
kubernetes  kube-apiserver and its controllers
worker      load from a background thread
sandbox     private network, process and mount namespaces
tools       builds, and cached downloads of other programs
"""
