//go:build !linux

package clock

import "time"

// Now returns the time since an arbitrary moment. It never decreases.
func Now() time.Duration { return fallback.now() }
