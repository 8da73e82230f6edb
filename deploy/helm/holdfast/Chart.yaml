apiVersion: v2
name: holdfast
description: A replicated log database that also serves Kafka, etcd and ZooKeeper clients
type: application
version: 0.2.0
appVersion: 0.2.0
# For pod ordinals that start at 1, and for the pod index label.
kubeVersion: ">=1.28.0-0"
keywords: [database, raft, kafka, etcd, zookeeper]
