package hypervisors

import (
	"context"
	"errors"
	"net"
	"net/rpc"
	"os"
	"sync"

	"golang.org/x/sys/unix"
)

// The test's own program runs on each host as its agent, if agentFlag is its argument.
const (
	agentFlag = "agent"
	agentPort = "7100"
)

// Transfer is a read or write of a host's device.
type Transfer struct {
	Device string
	Offset int64
	Data   []byte // to write
	Length int    // to read
}

// DiskAgent does I/O on a host past the page cache, as QEMU does with cache=none.
type DiskAgent struct{}

// Do runs one transfer.
func (DiskAgent) Do(r Transfer, read *[]byte) error {
	fd, err := openDevice(r.Device)
	if err != nil {
		return err
	}
	size := len(r.Data) + r.Length
	aligned, err := unix.Mmap(-1, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return err
	}
	if copy(aligned, r.Data) > 0 {
		_, err = fd.WriteAt(aligned, r.Offset)
	} else {
		_, err = fd.ReadAt(aligned, r.Offset)
		*read = append(*read, aligned...)
	}
	return errors.Join(err, unix.Munmap(aligned))
}

// openDevices holds an *os.File by path. They stay open, since udev examines a device at each close.
var openDevices sync.Map

func openDevice(path string) (*os.File, error) {
	if known, ok := openDevices.Load(path); ok {
		f, _ := known.(*os.File)
		return f, nil
	}
	f, err := os.OpenFile(path, os.O_RDWR|unix.O_DIRECT, 0)
	if err == nil {
		openDevices.Store(path, f)
	}
	return f, err
}

// runAgent serves until the kernel ends.
func runAgent() error {
	listener, err := new(net.ListenConfig).Listen(context.Background(), "tcp", ":"+agentPort)
	if err == nil {
		err = rpc.Register(DiskAgent{})
	}
	if err == nil {
		rpc.Accept(listener)
	}
	return err
}

// hostDevice is a load.BlockDevice on a host.
type hostDevice struct {
	agent *rpc.Client
	path  string
}

func (d hostDevice) ReadAt(p []byte, offset int64) (int, error) {
	var data []byte
	err := d.agent.Call("DiskAgent.Do", Transfer{Device: d.path, Offset: offset, Length: len(p)}, &data)
	return copy(p, data), err
}

func (d hostDevice) WriteAt(p []byte, offset int64) (int, error) {
	return len(p), d.agent.Call("DiskAgent.Do", Transfer{Device: d.path, Offset: offset, Data: p}, new([]byte))
}
