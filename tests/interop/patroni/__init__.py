"""Patroni as a client of the etcd API."""
