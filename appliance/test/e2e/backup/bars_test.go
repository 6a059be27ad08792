package backup

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/api"
	"lunar/appliance/test/lab/labtest"
	"lunar/internal/bars"
)

const (
	programsSize = 1 * gib
	speedBar     = 1.5
	sizeBar      = 1.3
)

// newProgramsNode returns a node whose image has a file system full of programs, and a file with the same.
func newProgramsNode(t *testing.T) (n *singleNode, raw string) {
	if !long {
		t.Skip("a measurement: LUNAR_LONG=1, or make suite NAME=backup")
	}
	t.Setenv("TMPDIR", "/var/tmp") // too large for memory
	n = newSingleNode(t, programsSize)
	const script = `mkdir "$1"; cd /usr
		find bin sbin lib -type f -perm /111 -printf '%s %p\n' -o -type f -name '*.so*' -printf '%s %p\n' |
			awk '(sum += $1) < 700e6 { sub(/^[0-9]+ /, ""); print }' | xargs -d '\n' cp --parents -t "$1"
		mkfs.ext4 -q -d "$1" "$2" "$3"; rm -r "$1"`
	raw = filepath.Join(t.TempDir(), "raw")
	runTool(n.ctx, t, "sh", "-ec", script, "sh", raw+".files", raw, fmt.Sprint(programsSize/1024, "k"))
	runTool(n.ctx, t, "qemu-img", "convert", "-n", "--target-is-zero", "-f", "raw", "-O", "raw", raw, n.url)
	return n, raw
}

// TestSpeedAgainstQEMU times a full backup and a restore, in turns with qemu-img convert. That reads the image by
// NBD and writes it by iSCSI, and makes its result durable too. A backup then reads its file back from the disk.
func TestSpeedAgainstQEMU(t *testing.T) {
	n, _ := newProgramsNode(t)
	times := map[string][]time.Duration{}
	timed := func(name string, work func()) {
		began, used := time.Now(), n.cpuTime()
		work()
		times[name] = append(times[name], time.Since(began))
		times[name+", CPU"] = append(times[name+", CPU"], n.cpuTime()-used)
	}
	convert := func(args ...string) {
		runTool(n.ctx, t, append([]string{"qemu-img", "convert", "-t", "none"}, args...)...)
	}
	for range 2*rounds - 1 {
		to := t.TempDir()
		file := filepath.Join(to, "qemu.qcow2")
		timed("backup and read-back", func() { n.run(to, "--full") })
		timed("read-back", func() { n.script("backup verify --read 100% --from " + to) })
		b := ctlJSON[api.Backup](n, "backup", "begin", "V", "--image", "V/disk.img")
		timed("qemu-img out", func() { convert("-f", "raw", "-O", "qcow2", b.Images[0].URI, file) })
		n.script("backup end V")
		timed("restore", func() { n.script("backup restore V/disk.img --as V/back.img --from " + to) })
		n.script("image delete --force V/back.img")
		url := n.newLUN("V/back.img", programsSize)
		timed("qemu-img in", func() { convert("-W", "-T", "none", "-n", "--target-is-zero", file, url) })
		n.script("target unmap "+diskTarget+" 1", "image delete --force V/back.img")
		labtest.Check(t, os.RemoveAll(to))
	}
	median := func(name string) time.Duration { return labtest.Median(times[name]) }
	for _, name := range slices.Sorted(maps.Keys(times)) {
		t.Logf("%s: %v", name, median(name).Round(time.Millisecond))
	}
	checkRatio(t, "backup without its read-back, to qemu-img",
		(median("backup and read-back") - median("read-back")).Seconds(), median("qemu-img out").Seconds(), speedBar)
	checkRatio(t, "restore, to qemu-img", median("restore").Seconds(), median("qemu-img in").Seconds(), speedBar)
}

// cpuTime returns what the daemon and the finished tools have used.
func (n *singleNode) cpuTime() time.Duration {
	const cpuClock = 2 // as in clock_getcpuclockid(3)
	var daemon unix.Timespec
	var tools unix.Rusage
	labtest.Check(n.t, unix.ClockGettime(int32(^n.PID()<<3|cpuClock), &daemon))
	labtest.Check(n.t, unix.Getrusage(unix.RUSAGE_CHILDREN, &tools))
	return time.Duration(daemon.Nano() + tools.Utime.Nano() + tools.Stime.Nano())
}

// newLUN makes an image the target's second LUN.
func (n *singleNode) newLUN(image string, size int64) (url string) {
	n.script(fmt.Sprint("image create ", image, " --size ", size), "target map "+diskTarget+" "+image+" --lun 1 --reuse")
	return strings.TrimSuffix(n.url, "/0") + "/1"
}

func checkRatio(t *testing.T, what string, ours, theirs, bar float64) {
	t.Logf("%s: %.2f to %.2f, ratio %.2f", what, ours, theirs, ours/theirs)
	if ours > bar*theirs {
		bars.Missed(t, "%s: the bar is %.1f", what, bar)
	}
}

// TestSizeAgainstRestic compares a compressed backup with a repository that has the raw image.
func TestSizeAgainstRestic(t *testing.T) {
	n, raw := newProgramsNode(t)
	to, repository := t.TempDir(), t.TempDir()
	t.Setenv("RESTIC_PASSWORD", "two words")
	runTool(n.ctx, t, "restic", "--no-cache", "-r", repository, "init")
	runTool(n.ctx, t, "restic", "--no-cache", "-r", repository, "backup", raw)
	began := time.Now()
	r := n.run(to, "--compress")
	t.Logf("the run has read %s in %v", api.RoundSize(r.Read), time.Since(began))
	n.compare(raw, filepath.Join(to, r.Point.Images[0].File))
	checkRatio(t, "MiB, to restic", mibIn(t, to), mibIn(t, repository), sizeBar)
}

func mibIn(t *testing.T, folder string) (sum float64) {
	labtest.Check(t, filepath.Walk(folder, func(_ string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() {
			sum += float64(info.Size()) / float64(mib)
		}
		return err
	}))
	return sum
}
