//go:build suites

// Package etcd pins etcd's programs and test suites. These imports keep the suites' dependencies in
// go.mod; scripts/interop builds the suites from the module cache.
package etcd

import (
	_ "go.etcd.io/etcd/tests/v3/common"
	_ "go.etcd.io/etcd/tests/v3/e2e"
)
