"""Kafka's broker as a client of the ZooKeeper API."""
