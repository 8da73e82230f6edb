//go:build suites

// Package kubernetes pins Kubernetes' storage tests. These imports keep the tests' dependencies in
// go.mod; scripts/interop builds the tests from the module cache.
package kubernetes

import (
	_ "go.etcd.io/etcd/server/v3/embed"
	_ "k8s.io/apiserver/pkg/storage/cacher"
	_ "k8s.io/apiserver/pkg/storage/etcd3"
)
