package volumes

import (
	"fmt"
	"sync"
	"sync/atomic"

	"lunar/datapath/device"
)

// deviceScanner lets volumes that search for their devices at the same time share one scan of sysfs. The zero value is
// ready to use.
type deviceScanner struct {
	begun atomic.Uint64 // counts the scans

	mu   sync.Mutex // held during a scan; guards what follows
	last device.Inventory
	err  error
}

// scan returns the result of a scan that began after the call. All callers must pass an equivalent filter.
func (s *deviceScanner) scan(filter func([]string) []string) (device.Inventory, error) {
	before := s.begun.Load()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.begun.CompareAndSwap(before, before+1) {
		s.last, s.err = device.Scan(filter)
	}
	if s.err != nil {
		return nil, fmt.Errorf("list block devices: %w", s.err)
	}
	return s.last, nil
}
