"""Kafka as a client of the ZooKeeper API."""
