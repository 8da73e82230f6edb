"""The suites of the ZooKeeper API, and ensembles that serve it."""
