package gateproc

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"lunar/datapath/device/nbddev"
)

// TearDown kills gate processes and fails the I/O that their legs hold. md may report those writes as done, so nothing
// that could tell a host may still run (FailClosed in package gate). Any process may call it, and more than once.
//
// processes has duplicates of [Process.Handle], and sockets has each leg's [Leg.Socket].
func TearDown(processes, sockets []*os.File, legs []nbddev.Leg) error {
	for _, process := range processes {
		if err := kill(process); err != nil {
			return err
		}
	}
	return Disconnect(sockets, legs)
}

// kill does not wait for the process to exit, which a hung disk can prevent.
func kill(process *os.File) error {
	err := withDescriptor(process, func(fd int) error { return unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0) })
	if err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("kill the gate process: %w", err)
	}
	return nil
}

// Disconnect is the second step of [TearDown], and also ends legs whose gates have been closed. It shuts the sockets
// down, because another process may keep them open, and the kernel would wait behind a request that does not fit.
//
// That happens to all sockets before the first leg is disconnected. Otherwise md could fail one leg and send a
// superblock that says so through another, whose gate has not yet noticed the signal.
func Disconnect(sockets []*os.File, legs []nbddev.Leg) error {
	for _, socket := range sockets {
		if err := withDescriptor(socket, func(fd int) error { return unix.Shutdown(fd, unix.SHUT_RDWR) }); err != nil {
			return fmt.Errorf("shut the socket of a leg down: %w", err)
		}
	}
	var failures []error
	for _, leg := range legs {
		failures = append(failures, leg.Disconnect())
	}
	return errors.Join(failures...)
}
