//go:build suites

// Package kafka pins franz-go. This import keeps it in go.mod; scripts/interop builds its tests from
// the module cache.
package kafka

import _ "github.com/twmb/franz-go/pkg/kgo"
