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
	"time"

	"golang.org/x/sys/unix"

	"lunar/datapath/device"
	"lunar/datapath/device/asfile"
	"lunar/datapath/layout"
	"lunar/internal/clock"
	"lunar/internal/ioflusher"
)

// ErrDirtyLog means that a repair needs the log replayed first, and the log cannot be replayed.
var ErrDirtyLog = errors.New("the file system's log has changes that cannot be replayed")

// ErrBadSectors means that a repair has stopped at Findings.Unreadable. It cannot go on without ClearUnreadable.
var ErrBadSectors = errors.New("the disk cannot read a part of the metadata")

// Findings is the result of a check or repair.
type Findings struct {
	Damaged bool
	Lines   []string // the tool's complaints, at most maxFindings lines
	More    int      // lines that were left out

	// Unreadable is the metadata on the device that lies in bad sectors.
	Unreadable []layout.Range
	// DirtyLog means that XFS's log holds changes. The check has ignored them, so Damaged is no verdict.
	DirtyLog bool
	// CleanLog is the origin of the log that a successful Repair without force has found, or "". The tool refuses a log
	// that holds changes, so it has lost none of them. Only the mount that directly follows may rely on this.
	CleanLog string

	brokenLog  bool // the tool cannot make sense of XFS's log
	logRead    bool // all of the dirty log is readable
	corrupt    bool // a block of XFS's metadata has failed its verifier
	readFailed bool // so the findings may not be real
	toolFailed bool // for a reason that the exit code does not tell from damage
}

// BlocksReplay reports whether there is evidence that damage has caused mountErr, the error of a Replay. Anything else,
// such as a failed path, a full array or a kernel that lacks a feature, can pass and is no reason to discard a log.
//
// XFS also reports EIO if it meets damage in the last steps of its recovery, since it then shuts down.
func (f *Findings) BlocksReplay(mountErr error) bool {
	if isReadError(mountErr) && (len(f.Unreadable) > 0 || f.corrupt && f.logRead) {
		return true
	}
	return mountErr != nil && (isDamage(mountErr) || f.brokenLog)
}

func isReadError(err error) bool {
	return errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA) || errors.Is(err, unix.EILSEQ)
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
	writes  bool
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

	// The tools' words for a failed read, and for other failures that xfs_repair's exit code reports as damage.
	readFailures = []string{
		"read failed", "error - read only", "Error reading block", "resulted in short read",
		"Input/output error", "No data available",
	}
	toolFailures = []string{"couldn't initialize XFS library", "Cannot allocate memory", "malloc failed", "calloc failed"}
)

// Each tool opens the device exclusively or fails. A repair tool leaves no writes pending when it
// exits: xfs_repair bypasses the page cache, and e2fsck is made to.
var (
	checkTools = map[Type]fsckTool{
		XFS:  {args: []string{"xfs_repair", "-n"}, ignored: xfsQuiet, step: "Phase ", status: xfsStatus},
		Ext4: {args: []string{"e2fsck", "-f", "-n"}, ignored: e2Quiet, step: "Pass ", status: e2Status},
	}
	repairTools = map[Type]fsckTool{
		XFS: {args: []string{"xfs_repair"}, ignored: xfsQuiet, step: "Phase ", status: xfsRepairStatus, writes: true},
		Ext4: {
			args: []string{"e2fsck", "-f", "-y"}, ignored: e2Quiet, step: "Pass ", status: e2RepairStatus,
			writes: true, cached: true,
		},
	}
)

// RepairsUncached reports whether a repair, even an interrupted one, leaves no dirty pages that
// would be written later. That always holds for XFS, and for ext4 where FUSE is available.
func (fs Type) RepairsUncached() bool { return fs == XFS || asfile.Supported() }

// A check, a repair or a mount that meets an I/O error is tried this often, with this pause.
const (
	ioTries = 3
	ioPause = 500 * time.Millisecond
)

// Check looks for damage in the unmounted file system on dev. It writes nothing and may be
// cancelled at any time. A failed read counts as damage only if its sector is bad; see Findings.Unreadable.
func Check(ctx context.Context, dev *device.Device, progress ProgressFunc) (Findings, error) {
	for try := 1; ; try++ {
		found, err := runTool(ctx, dev, checkTools, progress)
		if found.readFailed && try > 1 || found.DirtyLog && err == nil && asfile.Supported() {
			progress("searching for bad sectors")
			unreadable, err := findUnreadable(ctx, dev, found.DirtyLog)
			if err != nil {
				return Findings{}, err
			}
			if len(unreadable) > 0 {
				return found.withUnreadable(unreadable), nil
			}
		}
		if !found.readFailed {
			found.logRead = found.DirtyLog && found.corrupt && isLogReadable(ctx, dev)
			return found, err
		}
		if try == ioTries {
			return Findings{}, fmt.Errorf("check %s: reads have failed in %d attempts, but no sector is bad; "+
				"check the disk and its paths: %w", dev.Path, try, unix.EIO)
		}
		progress("a read has failed: repeating the check")
		if err := clock.Sleep(ctx, ioPause); err != nil {
			return Findings{}, err
		}
	}
}

// withUnreadable returns f with bad sectors as its first findings.
func (f *Findings) withUnreadable(unreadable []layout.Range) Findings {
	all := Findings{Damaged: true, More: f.More, Unreadable: unreadable, DirtyLog: f.DirtyLog}
	for _, r := range unreadable {
		all.add(fmt.Sprintf("bad sectors: the disk cannot read %d bytes of metadata at byte %d", r.Len, r.Off))
	}
	for _, line := range f.Lines {
		all.add(line)
	}
	return all
}

// Repair repairs the file system on dev, checks the result, and returns what it found and changed.
// As for a mount, the caller ensures that no other node accesses dev. The tool is killed when this
// process or ctx ends; only another Repair makes the file system usable then. After ErrDirtyLog,
// call Replay, or set force to discard the log. Repair overwrites no bad sector: see ErrBadSectors.
func Repair(ctx context.Context, dev *device.Device, force bool, progress ProgressFunc) (Findings, error) {
	origin := usedLogOrigin(dev)
	found, err := runRepair(ctx, dev, force, progress)
	if err != nil {
		return found, err
	}
	after, err := Check(ctx, dev, progress)
	if err == nil && after.Damaged {
		after, err = runRepair(ctx, dev, false, progress) // one repair may uncover more damage
		found.Unreadable = after.Unreadable
		if err == nil {
			after, err = Check(ctx, dev, progress)
		}
	}
	if err == nil && after.Damaged {
		err = fmt.Errorf("the file system on %s is still damaged after its repair: %s: restore the volume from a backup",
			dev.Path, strings.Join(after.Lines, "; "))
	}
	if err == nil && !force {
		found.CleanLog = origin
	}
	return found, err
}

// runRepair runs the repair tool, and again if a failed read has stopped it.
func runRepair(ctx context.Context, dev *device.Device, force bool, progress ProgressFunc) (Findings, error) {
	all := repairTools
	if force {
		all = map[Type]fsckTool{Ext4: repairTools[Ext4], XFS: repairTools[XFS]}
		zero := all[XFS]
		zero.args = append(slices.Clone(zero.args), "-L")
		all[XFS] = zero
	}
	for try := 1; ; try++ {
		found, err := runTool(ctx, dev, all, progress)
		if !found.readFailed || try == ioTries {
			return found, err
		}
		progress("a read has failed: repeating the repair")
		checked, err := Check(ctx, dev, progress)
		if err != nil {
			return found, err
		}
		if len(checked.Unreadable) > 0 {
			return checked, fmt.Errorf("repair %s: %w", dev.Path, ErrBadSectors)
		}
	}
}

// Replay mounts the volume and unmounts it, so that its log is empty. It tries again after an error, since the kernel
// may report a failed read as damage.
func Replay(ctx context.Context, dev *device.Device, twin bool) error {
	for try := 1; ; try++ {
		err := replay(ctx, dev, twin)
		if err == nil || try == ioTries || clock.Sleep(ctx, ioPause) != nil {
			return err
		}
	}
}

func replay(ctx context.Context, dev *device.Device, twin bool) error {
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

// runTool runs the tool for the file system that is on dev. A failed read is an error. It stops a tool that writes,
// which would drop the metadata that it could not read.
func runTool(ctx context.Context, dev *device.Device, all map[Type]fsckTool, progress ProgressFunc) (found Findings, err error) {
	if err := dev.InUse(); err != nil {
		return found, err
	}
	fs, err := detectType(dev)
	if err != nil {
		found.readFailed = errors.Is(err, unix.EIO) || errors.Is(err, unix.ENODATA)
		return found, err
	}
	t := all[fs]
	name := strings.Join(t.args, " ") + " " + dev.Path
	if err := dropDeviceCache(dev); err != nil {
		return found, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	code, err := t.runOn(running, dev, func(line string) {
		t.parseLine(line, &found, progress)
		if found.readFailed && t.writes {
			stop()
		}
	})
	err = errors.Join(err, dropDeviceCache(dev))
	switch {
	case ctx.Err() != nil:
		return Findings{}, fmt.Errorf("%s: %w", name, ctx.Err())
	case found.readFailed:
		return found, fmt.Errorf("%s: %w: %s", name, unix.EIO, strings.Join(found.Lines, "; "))
	case err != nil:
		return found, fmt.Errorf("%s: %w", name, err)
	case found.toolFailed && code != 0:
		return found, fmt.Errorf("%s: %w: %s", name, errTool, strings.Join(found.Lines, "; "))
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
	has := func(words string) bool { return strings.Contains(line, words) }
	found.readFailed = found.readFailed || slices.ContainsFunc(readFailures, has) && !quotesName(line)
	found.toolFailed = found.toolFailed || slices.ContainsFunc(toolFailures, has)
	found.DirtyLog = found.DirtyLog || has("valuable metadata changes in a log")
	found.brokenLog = found.brokenLog || has("cannot find log head/tail")
	found.corrupt = found.corrupt ||
		(has("Metadata CRC error") || has("Metadata corruption detected")) && !quotesName(line)
	if strings.TrimSpace(line) == "" || slices.ContainsFunc(t.ignored, func(q string) bool { return strings.HasPrefix(line, q) }) {
		return
	}
	found.add(line)
}

// quotesName reports whether a line is about a directory entry, whose name may look like any message.
func quotesName(line string) bool {
	return strings.Contains(line, `entry "`) || strings.HasPrefix(line, "Entry '")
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
	if err := ioflusher.StartWithout(cmd); err != nil {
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
