package clock

import (
	"syscall"
	"time"
	"unsafe"
)

// boottime is CLOCK_BOOTTIME, the monotonic clock that includes suspensions.
const boottime = 7

var _, hasBoottime = readBoottime()

// Now returns the time since an arbitrary moment. It never decreases.
func Now() time.Duration {
	if !hasBoottime {
		return fallback.now()
	}
	now, _ := readBoottime()
	return now
}

func readBoottime() (time.Duration, bool) {
	var now syscall.Timespec
	_, _, errno := syscall.RawSyscall(syscall.SYS_CLOCK_GETTIME, boottime, uintptr(unsafe.Pointer(&now)), 0)
	return time.Duration(now.Nano()), errno == 0
}
