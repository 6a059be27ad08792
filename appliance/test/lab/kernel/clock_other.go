//go:build !amd64

package kernel

import "errors"

func tickLength() uint64 { return 0 }

func speedUpClock(uint64) error { return errors.ErrUnsupported }
