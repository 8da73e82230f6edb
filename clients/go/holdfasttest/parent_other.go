//go:build !linux

package holdfasttest

import "syscall"

func stopWithParent() *syscall.SysProcAttr { return nil }
