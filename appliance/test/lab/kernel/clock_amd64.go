package kernel

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"math"
	"math/bits"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// The vDSO of user-mode Linux reads the clock by a system call, and those are two thirds of all that a
// Go program makes. This file gives it what the vDSO of any other Linux has: a clock_gettime that
// reads the time stamp counter. The kernel's own clocks and timers stay as they are; the two differ by
// about a millionth.

// ticks reads the time stamp counter.
func ticks() uint64

// tickShift is the number of binary places in the length of a tick.
const tickShift = 48

// clockCode is clock_gettime(edi, rsi). After it come the length of a tick, and the values of
// CLOCK_REALTIME and CLOCK_MONOTONIC at tick 0, all in nanoseconds.
var clockCode = slices.Concat(
	[]byte{0x83, 0xff, 0x01},                  // cmp   edi, CLOCK_MONOTONIC
	[]byte{0x77, 54},                          // ja    other
	[]byte{0x0f, 0xae, 0xe8, 0x0f, 0x31},      // lfence; rdtsc
	[]byte{0x48, 0xc1, 0xe2, 0x20},            // shl   rdx, 32
	[]byte{0x48, 0x09, 0xd0},                  // or    rax, rdx
	[]byte{0x4c, 0x8d, 0x05, 43, 0, 0, 0},     // lea   r8, [end]
	[]byte{0x49, 0xf7, 0x20},                  // mul   qword [r8]
	[]byte{0x48, 0x0f, 0xac, 0xd0, tickShift}, // shrd  rax, rdx, tickShift
	[]byte{0x89, 0xff},                        // mov   edi, edi
	[]byte{0x49, 0x03, 0x44, 0xf8, 0x08},      // add   rax, [r8+8+8*rdi]
	[]byte{0x31, 0xd2},                        // xor   edx, edx
	[]byte{0xb9, 0x00, 0xca, 0x9a, 0x3b},      // mov   ecx, 1000000000
	[]byte{0x48, 0xf7, 0xf1},                  // div   rcx
	[]byte{0x48, 0x89, 0x06},                  // mov   [rsi], rax
	[]byte{0x48, 0x89, 0x56, 0x08},            // mov   [rsi+8], rdx
	[]byte{0x31, 0xc0, 0xc3},                  // xor   eax, eax; ret
	slowClockCode,                             // other:
	[]byte{0xc3},                              // ret
)

var slowClockCode = []byte{0xb8, 0xe4, 0, 0, 0, 0x0f, 0x05} // mov eax, SYS_clock_gettime; syscall

// reading returns a clock's value and the tick just before it, from the quickest of many tries.
func reading(clock func() int64) (tick uint64, value int64) {
	const tries = 100
	quickest := uint64(math.MaxUint64)
	for range tries {
		before, now := ticks(), clock()
		if took := ticks() - before; took < quickest {
			quickest, tick, value = took, before, now
		}
	}
	return tick, value
}

// tickLength measures a tick on this machine, or returns 0 if its counter is not steady.
var tickLength = sync.OnceValue(func() uint64 {
	const span = 100 * time.Millisecond
	cpu, _ := os.ReadFile("/proc/cpuinfo")
	if !bytes.Contains(cpu, []byte(" constant_tsc")) || !bytes.Contains(cpu, []byte(" nonstop_tsc")) {
		return 0
	}
	// Linux keeps that source only while the counters of all processors agree.
	source, _ := os.ReadFile("/sys/devices/system/clocksource/clocksource0/available_clocksource")
	if !slices.Contains(strings.Fields(string(source)), "tsc") {
		return 0
	}
	began := time.Now()
	clock := func() int64 { return int64(time.Since(began)) }
	firstTick, first := reading(clock)
	time.Sleep(span)
	lastTick, last := reading(clock)
	return uint64(float64(last-first) / float64(lastTick-firstTick) * (1 << tickShift))
})

// speedUpClock puts clockCode into the vDSO, which is one page for all processes. It is for the agent
// alone. It changes nothing in a vDSO that is not the one it knows.
func speedUpClock(tick uint64) error {
	memory, err := os.OpenFile("/dev/mem", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer memory.Close() //nolint:errcheck // its writes are not buffered
	page, at, err := findVDSO(memory)
	if err != nil {
		return err
	}
	code := binary.LittleEndian.AppendUint64(slices.Clone(clockCode), tick)
	for _, id := range []int32{unix.CLOCK_REALTIME, unix.CLOCK_MONOTONIC} {
		count, value := reading(func() int64 {
			var now unix.Timespec
			_ = unix.ClockGettime(id, &now) // a system call
			return now.Nano()
		})
		high, low := bits.Mul64(count, tick)
		code = binary.LittleEndian.AppendUint64(code, uint64(value)-(high<<(64-tickShift)|low>>tickShift))
	}
	room := len(page) - len(code)
	entry, err := findSlowClock(page, room)
	if err != nil {
		return err
	}
	if _, err := memory.WriteAt(code, at+int64(room)); err != nil {
		return err
	}
	const jump, jumpSize = 0xe9, 5 // as long as the instruction that it replaces
	detour := binary.LittleEndian.AppendUint32([]byte{jump}, uint32(room-entry-jumpSize))
	_, err = memory.WriteAt(detour, at+int64(entry))
	return err
}

// findVDSO returns the vDSO's page and its physical address.
func findVDSO(memory *os.File) (page []byte, at int64, err error) {
	const vdsoAddress, frameMask = 33, 1<<55 - 1 // AT_SYSINFO_EHDR; of an entry in pagemap
	auxv, err := unix.Auxv()
	i := slices.IndexFunc(auxv, func(entry [2]uintptr) bool { return entry[0] == vdsoAddress })
	if i < 0 {
		return nil, 0, errors.Join(errors.New("there is no vDSO"), err)
	}
	pages, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return nil, 0, err
	}
	defer pages.Close() //nolint:errcheck // nothing is written to it
	page, entry := make([]byte, os.Getpagesize()), make([]byte, 8)
	if _, err := pages.ReadAt(entry, int64(auxv[i][1])/int64(len(page))*8); err != nil {
		return nil, 0, err
	}
	at = int64(binary.LittleEndian.Uint64(entry)&frameMask) * int64(len(page))
	_, err = memory.ReadAt(page, at)
	return page, at, err
}

// findSlowClock returns where clock_gettime begins, provided that the page is free from room on.
func findSlowClock(page []byte, room int) (entry int, err error) {
	vdso, err := elf.NewFile(bytes.NewReader(page))
	if err != nil {
		return 0, err
	}
	symbols, err := vdso.DynamicSymbols()
	i := slices.IndexFunc(symbols, func(s elf.Symbol) bool { return s.Name == "__vdso_clock_gettime" })
	if i < 0 || vdso.Progs[0].Filesz > uint64(room) {
		return 0, errors.Join(errors.New("the vDSO has no clock_gettime, or no room"), err)
	}
	entry = int(symbols[i].Value - vdso.Progs[0].Vaddr)
	if !bytes.HasPrefix(page[entry:], slowClockCode) {
		return 0, errors.New("the vDSO's clock_gettime is no plain system call")
	}
	return entry, nil
}
