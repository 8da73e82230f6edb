"""Kafka's clients against the Kafka port."""
