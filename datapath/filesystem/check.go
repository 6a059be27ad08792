package filesystem

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/asfile"
)

// ErrDirtyLog means that a repair needs the log replayed first, and the log cannot be replayed.
var ErrDirtyLog = errors.New("the file system's log has changes that cannot be replayed")

// Findings is the result of a check or repair.
type Findings struct {
	Damaged bool
	Lines   []string // the tool's complaints, at most maxFindings lines
	More    int      // lines that were left out
}

const (
	maxFindings   = 50
	maxFindingLen = 200 // bytes
)

// ProgressFunc receives a line for each step of a check or repair.
type ProgressFunc func(step string)

// fsckTool describes a program that checks or repairs a file system.
type fsckTool struct {
	args    []string
	ignored []string // prefixes of lines to ignore
	step    string   // prefix of lines that announce a step
	status  func(code int) (damaged bool, err error)
	cached  bool // it writes through the page cache unless given a file
}

// errTool stands for an exit code that says nothing about the file system.
var errTool = errors.New("the tool failed")

// xfsStatus and the functions below interpret the exit codes of xfs_repair(8) and e2fsck(8).
func xfsStatus(code int) (bool, error) {
	if code > 1 {
		return false, errTool
	}
	return code == 1, nil
}

func xfsRepairStatus(code int) (bool, error) {
	switch code {
	case 0:
		return false, nil
	case 2:
		return false, ErrDirtyLog
	}
	return false, errTool
}

const (
	e2Corrected, e2Reboot, e2Left, e2Failed = 1, 2, 4, 8
)

func e2Status(code int) (bool, error) {
	if code >= e2Failed && code != e2Left|e2Failed { // a check aborts at damage that it must not fix, as in a folder
		return false, errTool
	}
	return code != 0, nil
}

func e2RepairStatus(code int) (bool, error) {
	if code&^(e2Corrected|e2Reboot) != 0 {
		return true, errTool
	}
	return false, nil
}

var (
	xfsQuiet = []string{"        - ", "done", "No modify flag set", "Maximum metadata LSN", "Format log to cycle"}
	e2Quiet  = []string{"e2fsck ", "/dev/", extraFilePath}
)

// Each tool opens the device exclusively or fails. A repair tool leaves no writes pending when it
// exits: xfs_repair bypasses the page cache, and e2fsck is made to.
var (
	checkTools = map[Type]fsckTool{
		XFS:  {args: []string{"xfs_repair", "-n"}, ignored: xfsQuiet, step: "Phase ", status: xfsStatus},
		Ext4: {args: []string{"e2fsck", "-f", "-n"}, ignored: e2Quiet, step: "Pass ", status: e2Status},
	}
	repairTools = map[Type]fsckTool{
		XFS:  {args: []string{"xfs_repair"}, ignored: xfsQuiet, step: "Phase ", status: xfsRepairStatus},
		Ext4: {args: []string{"e2fsck", "-f", "-y"}, ignored: e2Quiet, step: "Pass ", status: e2RepairStatus, cached: true},
	}
)

// RepairsUncached reports whether a repair, even an interrupted one, leaves no dirty pages that
// would be written later. That always holds for XFS, and for ext4 where FUSE is available.
func (fs Type) RepairsUncached() bool { return fs == XFS || asfile.Supported() }

// Check looks for damage in the unmounted file system on dev. It writes nothing and may be
// cancelled at any time.
func Check(ctx context.Context, dev *device.Device, progress ProgressFunc) (Findings, error) {
	return runTool(ctx, dev, checkTools, progress)
}

// Repair repairs the file system on dev, checks the result, and returns what it found and changed.
// As for a mount, the caller ensures that no other node accesses dev. The tool is killed when this
// process or ctx ends; only another Repair makes the file system usable then. After ErrDirtyLog,
// call Replay, or set force to discard the log.
func Repair(ctx context.Context, dev *device.Device, force bool, progress ProgressFunc) (Findings, error) {
	all := repairTools
	if force {
		all = map[Type]fsckTool{Ext4: repairTools[Ext4], XFS: repairTools[XFS]}
		zero := all[XFS]
		zero.args = append(slices.Clone(zero.args), "-L")
		all[XFS] = zero
	}
	found, err := runTool(ctx, dev, all, progress)
	if err != nil {
		return found, err
	}
	after, err := Check(ctx, dev, progress)
	if err == nil && after.Damaged {
		after, err = runTool(ctx, dev, repairTools, progress) // one repair may uncover more damage
		if err == nil {
			after, err = Check(ctx, dev, progress)
		}
	}
	if err == nil && after.Damaged {
		err = fmt.Errorf("the file system on %s is still damaged after its repair: %s: restore the volume from a backup",
			dev.Path, strings.Join(after.Lines, "; "))
	}
	return found, err
}

// Replay mounts the volume and unmounts it, so that its log is empty.
func Replay(ctx context.Context, dev *device.Device, twin bool) error {
	if err := dev.InUse(); err != nil {
		return err
	}
	fs, err := detectType(dev)
	if err != nil {
		return err
	}
	m, err := mountDetached(dev, fs, twin)
	if err != nil {
		return err
	}
	return m.Unmount(ctx, false)
}

// runTool runs the tool for the file system that is on dev.
func runTool(ctx context.Context, dev *device.Device, all map[Type]fsckTool, progress ProgressFunc) (found Findings, err error) {
	if err := dev.InUse(); err != nil {
		return found, err
	}
	fs, err := detectType(dev)
	if err != nil {
		return found, err
	}
	t := all[fs]
	name := strings.Join(t.args, " ") + " " + dev.Path
	if err := dropDeviceCache(dev); err != nil {
		return found, err
	}
	code, err := t.runOn(ctx, dev, func(line string) { t.parseLine(line, &found, progress) })
	err = errors.Join(err, dropDeviceCache(dev))
	if ctx.Err() != nil {
		return found, fmt.Errorf("%s: %w", name, ctx.Err())
	}
	if err != nil {
		return found, fmt.Errorf("%s: %w", name, err)
	}
	found.Damaged, err = t.status(code)
	if err != nil {
		return found, fmt.Errorf("%s: exit code %d: %w: %s", name, code, err, strings.Join(found.Lines, "; "))
	}
	return found, nil
}

// dropDeviceCache empties the device's page cache. e2fsck and ext4 read through it, and would miss
// what other nodes have written.
func dropDeviceCache(dev *device.Device) error {
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(dev.Fd()), unix.BLKFLSBUF, 0); errno != 0 {
		return fmt.Errorf("empty the page cache of %s: %w", dev.Path, errno)
	}
	return nil
}

// parseLine classifies a line of output as a step, a finding or noise.
func (t *fsckTool) parseLine(line string, found *Findings, progress ProgressFunc) {
	if strings.HasPrefix(line, t.step) {
		progress(line)
		return
	}
	if strings.TrimSpace(line) == "" || slices.ContainsFunc(t.ignored, func(q string) bool { return strings.HasPrefix(line, q) }) {
		return
	}
	found.add(line)
}

func (f *Findings) add(line string) {
	if len(f.Lines) >= maxFindings {
		f.More++
		return
	}
	f.Lines = append(f.Lines, line[:min(len(line), maxFindingLen)])
}

// extraFilePath is the path under which a tool sees the first file passed to run.
const extraFilePath = "/proc/self/fd/3"

// runOn runs the tool on dev, presented as a file if the tool would use the page cache.
func (t *fsckTool) runOn(ctx context.Context, dev *device.Device, line func(string)) (code int, err error) {
	if !t.cached || !asfile.Supported() {
		return t.run(ctx, dev.Path, line)
	}
	f, err := asfile.Open(dev)
	if err != nil {
		return 0, err
	}
	code, err = t.run(ctx, extraFilePath, line, f.Tree())
	return code, errors.Join(err, f.Close())
}

// run runs the tool with extra files and passes each line of output to line. The kernel kills the
// tool when the thread that started it exits, so run locks that thread.
func (t *fsckTool) run(ctx context.Context, device string, line func(string), files ...*os.File) (code int, err error) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	out, in, err := os.Pipe()
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, out.Close()) }()
	cmd := exec.CommandContext(ctx, t.args[0], append(t.args[1:len(t.args):len(t.args)], device)...)
	cmd.Stdout, cmd.Stderr, cmd.ExtraFiles = in, in, files
	cmd.Env = append(os.Environ(), "LC_ALL=C")
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return 0, errors.Join(err, in.Close())
	}
	err = in.Close()
	readErr := readLines(out, line)
	if waited := cmd.Wait(); waited != nil && !errors.As(waited, new(*exec.ExitError)) {
		err = errors.Join(err, waited)
	}
	if ctx.Err() == nil && err == nil && !cmd.ProcessState.Exited() {
		err = fmt.Errorf("it was ended: %v", cmd.ProcessState)
	}
	return cmd.ProcessState.ExitCode(), errors.Join(err, readErr)
}

// readLines calls line for each line of r. It truncates overlong lines.
func readLines(r io.Reader, line func(string)) error {
	b := bufio.NewReaderSize(r, 4096)
	for {
		part, more, err := b.ReadLine()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		line(string(part))
		for more && err == nil {
			_, more, err = b.ReadLine()
		}
	}
}
