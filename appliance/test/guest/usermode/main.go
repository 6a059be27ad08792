// Command usermode runs a program in a user-mode Linux with the host's files. It serves tests that
// need what the host's kernel may refuse, such as writes to a block device beneath its mounted file
// system.
//
//	go test -exec /absolute/path/of/usermode ./datapath/coordinator
//
// The program has the caller's environment and working folder, and no input. Its writes are discarded
// afterwards. Its output and exit status are passed through. usermode needs root. For another version
// of Linux, several processors or BTF, there is beneath.
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/kernel"
	"lunar/datapath/device/loopdev"
)

const (
	statusBroken = 125 // our exit status when the kernel failed, not the program in it
	memoryMiB    = 4096
)

func main() {
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGQUIT, syscall.SIGHUP}
	ctx, stop := signal.NotifyContext(context.Background(), ends...)
	err := run(ctx, os.Args[1:])
	stop()
	status := lab.ExitStatus(err)
	if status < 0 {
		fmt.Fprintln(os.Stderr, "usermode:", err)
		status = statusBroken
	}
	os.Exit(status)
}

func run(ctx context.Context, argv []string) (err error) {
	if len(argv) == 0 {
		return errors.New("name a program")
	}
	if argv[0], err = exec.LookPath(argv[0]); err != nil {
		return err
	}
	here, err := os.Getwd()
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "usermode")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // in the folder for temporary files
	l, err := lab.Open(dir, "")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	host, err := l.KernelHost(ctx, "usermode", memoryMiB)
	if err != nil {
		return errors.New(err.Error()) // the status of a step of the boot is not the program's
	}
	return host.Kernel().Run(ctx, kernel.Command{
		Argv: argv, Dir: here, Env: append(os.Environ(), "TMPDIR="+lab.ScratchDir, loopdev.OwnKernelEnv+"=1"),
		Stdout: os.Stdout, Stderr: os.Stderr,
	})
}
