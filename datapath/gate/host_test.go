package gate

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"net/rpc"
	"os"
	"os/exec"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/faultdisk"
	"lunar/datapath/gate/link"
	"lunar/datapath/md"
)

const (
	hostVariable = "LUNAR_GATE_TEST_HOST"
	volumeID     = "v"
	block        = 4096
	mib          = 1 << 20
	arraySize    = 48 * mib
	diskSize     = 80 * mib
	dataPrefix   = "DATA"
)

var array = md.ArrayOf(volumeID)

func TestMain(m *testing.M) {
	faultdisk.Main()
	if os.Getenv(hostVariable) != "" {
		rpc.Register(new(Host))
		rpc.ServeConn(os.NewFile(3, "socket"))
		os.Exit(0)
	}
	os.Exit(m.Run())
}

// Host does, in a child process, all that can wait for a leg. The gates' own process could not exit if it did.
type Host struct {
	next  atomic.Int64
	mu    sync.Mutex
	acked []int64
}

func startHost(t *testing.T) *rpc.Client {
	ours, theirs := socketPair(t)
	file, err := theirs.(*net.UnixConn).File()
	must(t, err)
	cmd := exec.Command(os.Args[0])
	cmd.Env = append(os.Environ(), hostVariable+"=1")
	cmd.ExtraFiles = []*os.File{file}
	cmd.Stderr = os.Stderr
	must(t, cmd.Start())
	file.Close()
	theirs.Close()
	client := rpc.NewClient(ours)
	t.Cleanup(func() {
		client.Close()
		must(t, cmd.Wait())
	})
	return client
}

// contentAt returns what Load writes at an offset.
func contentAt(offset int64) []byte {
	p := link.Aligned(block)
	copy(p, bytes.Repeat(fmt.Appendf(nil, "%s%12d", dataPrefix, offset), block/16))
	return p
}

func withArray(use func(*os.File) error) error {
	f, err := os.OpenFile(array.Path(), os.O_RDWR|unix.O_DIRECT, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	return use(f)
}

// Load writes blocks that have never been written, so that no later write can hide the loss of one. They are spread
// over all chunks of the lower half of the array.
func (h *Host) Load(count int64, _ *bool) error {
	const writers, blocks, stride = 16, arraySize / 2 / block, 1031
	return withArray(func(f *os.File) error {
		var left atomic.Int64
		left.Store(count)
		var all sync.WaitGroup
		errs := make([]error, writers)
		for w := range writers {
			all.Go(func() {
				for errs[w] == nil && left.Add(-1) >= 0 {
					errs[w] = h.write(f, h.next.Add(1)*stride%blocks*block)
				}
			})
		}
		all.Wait()
		return errors.Join(errs...)
	})
}

func (h *Host) write(f *os.File, offset int64) error {
	if _, err := f.WriteAt(contentAt(offset), offset); err != nil {
		return err
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acked = append(h.acked, offset)
	return nil
}

func (h *Host) Write(offset int64, _ *bool) error {
	return withArray(func(f *os.File) error { return h.write(f, offset) })
}

// Flood writes more at once than a leg has buffers.
func (h *Host) Flood(r md.Range, _ *bool) error {
	return withArray(func(f *os.File) error {
		_, err := f.WriteAt(link.Aligned(int(r.Length)), r.Offset)
		return err
	})
}

func (h *Host) Ledger(_ bool, acked *[]int64) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	*acked = slices.Clone(h.acked)
	return nil
}

func (h *Host) Read(offset int64, data *[]byte) error {
	*data = link.Aligned(block)
	return withArray(func(f *os.File) error {
		_, err := f.ReadAt(*data, offset)
		return err
	})
}

func (h *Host) Discard(r md.Range, _ *bool) error {
	return exec.Command("blkdiscard", "-f", "-o", fmt.Sprint(r.Offset), "-l", fmt.Sprint(r.Length), array.Path()).Run()
}

// Pause stops the gates' process for a while.
func (h *Host) Pause(d time.Duration, _ *bool) error {
	if err := unix.Kill(os.Getppid(), unix.SIGSTOP); err != nil {
		return err
	}
	time.Sleep(d)
	return unix.Kill(os.Getppid(), unix.SIGCONT)
}

// SweepEvery sets the seconds after which md clears the bits of idle chunks.
func (h *Host) SweepEvery(seconds string, _ *bool) error {
	return os.WriteFile("/sys/block/"+string(array)+"/md/bitmap/time_base", []byte(seconds), 0)
}

func (h *Host) Check(r md.Range, _ *bool) error {
	_, err := array.Check(context.Background(), r)
	return err
}

func (h *Host) Assemble(legs []md.Leg, _ *bool) error {
	return array.Assemble(context.Background(), legs...)
}

func (h *Host) AssembleFrom(legs []md.Leg, _ *bool) error {
	return array.AssembleFrom(context.Background(), legs[0], legs[1:], md.ByBitmap)
}

func (h *Host) AddByBitmap(l md.Leg, _ *bool) error { return array.Add(l, md.ByBitmap) }
func (h *Host) AddInFull(l md.Leg, _ *bool) error   { return array.Add(l, md.InFull) }
func (h *Host) SetSlots(n int, _ *bool) error       { return array.SetSlots(n) }
func (h *Host) Grow(size int64, _ *bool) error      { return array.Grow(size) }
func (h *Host) Fail(path string, _ *bool) error     { return array.Fail(path) }
func (h *Host) Remove(path string, _ *bool) error   { return array.Remove(context.Background(), path) }
func (h *Host) Stop(_ bool, _ *bool) error          { return array.Stop(context.Background()) }

// Settle takes md through the steps of rule 11.
func (h *Host) Settle(_ bool, _ *bool) error {
	if err := array.Drain(); err != nil {
		return err
	}
	return array.WriteSuperblocks()
}
