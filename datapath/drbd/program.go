package drbd

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
)

// The places of the tools, best first. drbdsetup would only start drbdsetup-84.
var (
	setupPaths = []string{"/lib/drbd/drbdsetup-84", "drbdsetup-84", "drbdsetup", "/usr/sbin/drbdsetup"}
	metaPaths  = []string{"drbdmeta", "/usr/sbin/drbdmeta"}
)

func findTool(paths []string) (string, error) {
	for _, path := range paths {
		if found, err := exec.LookPath(path); err == nil {
			return found, nil
		}
	}
	name := filepath.Base(paths[len(paths)-1])
	return "", fmt.Errorf("the program %s is missing: install the package drbd-utils", name)
}

func runTool(ctx context.Context, paths []string, action string, args ...string) (string, error) {
	path, err := findTool(paths)
	if err != nil {
		return "", err
	}
	return run(ctx, path, action, args...)
}

func drbdsetup(ctx context.Context, args ...string) (string, error) {
	return runTool(ctx, setupPaths, args[0], args...)
}

// lastDiskNote is where drbdmeta, without a minor, notes the size of the last disk. It would search
// the next disk for metadata at that offset.
const lastDiskNote = "/var/lib/drbd/drbd-minor--1.lkbd"

// drbdmeta works on a disk's internal metadata. It names no minor, which saves two program starts:
// the exclusive open of the disk already shows whether DRBD uses it.
func drbdmeta(ctx context.Context, disk, action string, options ...string) error {
	_ = os.Remove(lastDiskNote) // it is usually missing, or the folder read-only
	_, err := runTool(ctx, metaPaths, action, append(options, "-", "v08", disk, "internal", action)...)
	return err
}

// run returns a program's output. The end of ctx or of this process kills the program, but run waits
// for its exit, so that no change takes effect later. Errors name action and leave out the arguments
// and the output, which may hold the link's secret.
func run(ctx context.Context, path, action string, args ...string) (string, error) {
	runtime.LockOSThread() // Pdeathsig is tied to the thread that starts the program
	defer runtime.UnlockOSThread()
	var stdout, stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, path, args...)
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	err := cmd.Run()
	if err == nil {
		return stdout.String(), nil
	}
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	if message := strings.Join(strings.Fields(stderr.String()), " "); message != "" {
		err = fmt.Errorf("%s (%w)", message, err)
	}
	return "", fmt.Errorf("%s %s: %w", filepath.Base(path), action, err)
}
