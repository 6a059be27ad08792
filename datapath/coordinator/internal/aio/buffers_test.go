package aio

import (
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func isMapped(buf Buffer) bool { return !errors.Is(unix.Msync(buf.Bytes, unix.MS_ASYNC), unix.ENOMEM) }

// advisedMappings counts the mappings of the process that ask for huge pages.
func advisedMappings(t *testing.T) int {
	t.Helper()
	text, err := os.ReadFile("/proc/self/smaps")
	if err != nil {
		t.Fatal(err)
	}
	return strings.Count(string(text), " hg ")
}

func TestOnlyBuffersAskForHugePages(t *testing.T) {
	if _, err := os.Stat("/sys/kernel/mm/transparent_hugepage"); err != nil {
		t.Skip("the kernel has no transparent huge pages")
	}
	before := advisedMappings(t)
	buffers := NewBuffers()
	buf := buffers.Get()
	if at := uintptr(unsafe.Pointer(&buf.Bytes[0])); at%(2<<20) != 0 {
		t.Errorf("a buffer begins at %#x", at)
	}
	if advisedMappings(t) == before {
		t.Error("the buffer does not ask for huge pages")
	}
	buffers.Put(buf)
	buffers.FreeIdle()
	if advisedMappings(t) != before {
		t.Error("the advice has outlasted the buffer")
	}
}

func TestIdleBuffersAreFreed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		buffers := NewBuffers()
		lent := buffers.Get()
		for range 2 {
			idle := buffers.Get()
			buffers.Put(idle)
			again := buffers.Get()
			if &again.Bytes[0] != &idle.Bytes[0] {
				t.Error("an idle buffer was not reused")
			}
			buffers.Put(again)
			time.Sleep(maxIdleTime)
			synctest.Wait()
			if isMapped(idle) || !isMapped(lent) {
				t.Errorf("mapped: the idle buffer %t, the lent one %t", isMapped(idle), isMapped(lent))
			}
		}
		buffers.Put(lent)
		buffers.FreeIdle()
	})
}
