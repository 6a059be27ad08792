package clusterfs

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/labtest"
)

// pjdfstest names the variable with the path of a checkout of github.com/pjd/pjdfstest.
const pjdfstest = "LUNAR_PJDFSTEST"

// supportedCalls are the suite's system calls that the namespace supports at least in part.
var supportedCalls = []string{"chmod", "chown", "ftruncate", "mkdir", "mkfifo", "open",
	"posix_fallocate", "rename", "rmdir", "symlink", "truncate", "unlink", "utimensat"}

// TestPOSIX runs pjdfstest on a node other than the coordinator, as many files at once as -parallel
// allows. It classifies each failure as an unsupported call, a consequence of one, or a real
// failure.
func TestPOSIX(t *testing.T) {
	source := os.Getenv(pjdfstest)
	if source == "" || os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it takes minutes: make suite NAME=namespace runs it, with a checkout of pjdfstest at " + pjdfstest)
	}
	b := newTestCluster(t)
	suite := b.buildSuite(source)
	_, others := b.roles()
	all := make([]assertionCounts, len(supportedCalls))
	t.Run("calls", func(t *testing.T) { // ends when all of them have
		for i, call := range supportedCalls {
			t.Run(call, func(t *testing.T) {
				t.Parallel()
				b.runCall(t, others[0], filepath.Join(suite, "tests", call), &all[i])
			})
		}
	})
	t.Logf("%-16s %6s %9s %6s %6s", "CALL", "PASS", "UNCLAIMED", "AFTER", "FAIL")
	for i := range all {
		v := &all[i]
		t.Logf("%-16s %6d %9d %6d %6d", supportedCalls[i], v.passed, v.unsupported, v.consequent, len(v.failed))
	}
	b.ejectAndCheck()
}

// runCall runs the files of one call, each in a folder of its own.
func (b *testCluster) runCall(t *testing.T, n *lab.ClusterNode, tests string, all *assertionCounts) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(tests, "*.t"))
	labtest.Check(t, err)
	if len(files) == 0 {
		t.Fatalf("there is no test in %s", tests)
	}
	var mu sync.Mutex // guards all
	for _, file := range files {
		name := filepath.Base(tests) + "-" + filepath.Base(file)
		t.Run(filepath.Base(file), func(t *testing.T) {
			t.Parallel()
			dir := b.pathOn(n, name)
			labtest.Check(t, os.Mkdir(dir, 0o755))
			tap := b.runSuite(t, dir, file)
			mu.Lock()
			defer mu.Unlock()
			before := len(all.failed)
			all.read(name, tap)
			for _, line := range all.failed[before:] {
				t.Error(line)
			}
		})
	}
}

// buildSuite copies a checkout and compiles its program without running configure.
func (b *testCluster) buildSuite(source string) string {
	b.t.Helper()
	dir := b.lab.Path("pjdfstest")
	labtest.Check(b.t, os.CopyFS(filepath.Join(dir, "tests"), os.DirFS(filepath.Join(source, "tests"))))
	b.run("gcc", "-w", "-D_GNU_SOURCE", "-DHAVE_SYS_SYSMACROS_H", "-DHAVE_FACCESSAT", "-DHAVE_FCHMODAT", "-DHAVE_FCHOWNAT", "-DHAVE_FSTATAT",
		"-DHAVE_LINKAT", "-DHAVE_MKDIRAT", "-DHAVE_MKFIFOAT", "-DHAVE_MKNODAT", "-DHAVE_OPENAT", "-DHAVE_POSIX_FALLOCATE", "-DHAVE_READLINKAT",
		"-DHAVE_RENAMEAT", "-DHAVE_SYMLINKAT", "-DHAVE_UTIMENSAT", "-DHAVE_STRUCT_STAT_ST_ATIM", "-DHAVE_STRUCT_STAT_ST_CTIM",
		"-DHAVE_STRUCT_STAT_ST_MTIM", "-I", b.emptyConfig(), "-o", filepath.Join(dir, "pjdfstest"), filepath.Join(source, "pjdfstest.c"))
	return dir
}

// emptyConfig returns a folder with an empty config.h; compiler flags replace its content.
func (b *testCluster) emptyConfig() string {
	b.t.Helper()
	dir := b.lab.Path("config")
	labtest.Check(b.t, os.MkdirAll(dir, 0o700))
	labtest.Check(b.t, os.WriteFile(filepath.Join(dir, "config.h"), nil, 0o600))
	return dir
}

// fileLimit bounds one file of the suite; the longest has 2,353 assertions, of some processes each.
const fileLimit = 20 * time.Minute

// runSuite runs one file of the suite in a folder and returns its output.
func (b *testCluster) runSuite(t *testing.T, dir, file string) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(b.ctx, fileLimit)
	defer cancel()
	cmd := exec.CommandContext(ctx, "sh", file)
	cmd.Dir, cmd.WaitDelay = dir, time.Second
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	out, err := cmd.Output()
	if ctx.Err() != nil {
		t.Errorf("not within %v", fileLimit)
	}
	if err != nil && !errors.As(err, new(*exec.ExitError)) {
		t.Fatal(err)
	}
	return string(out)
}

// assertionCounts sums up the assertions for one system call.
type assertionCounts struct {
	passed      int
	unsupported int // refused as unsupported
	consequent  int // failed because of an earlier refusal
	failed      []string
}

// assertion is a line of TAP, as misc.sh writes it.
var assertion = regexp.MustCompile(`^(ok|not ok) \d+(?: - tried '(.*)', expected (.*), got (.*))?`)

// suiteName matches a name that the suite generated, and madeName the name that a call creates or
// changes.
var (
	suiteName = regexp.MustCompile(`[0-9a-f]{32,}x?`)
	madeName  = regexp.MustCompile(`([0-9a-f]{32,}x?)(?:[ ']|$)`)
)

// unsupportedPatterns match failures of the features that appliance/docs/reference/files.md excludes.
var unsupportedPatterns = []*regexp.Regexp{
	regexp.MustCompile(`tried '[^']*(link|mknod) .* got EOPNOTSUPP$`),
	regexp.MustCompile(`tried 'symlink \S{1000}\S* .* got ENAMETOOLONG$`), // XFS's limit
	regexp.MustCompile(`tried 'open .* : unlink .* got EBUSY$`),
	// A write does not clear set-user-ID and set-group-ID.
	regexp.MustCompile(`tried '[^']* : write 0 x : fstat 0 mode', expected 0777, got 0[246]777$`),
}

func isUnsupported(line string) bool {
	return slices.ContainsFunc(unsupportedPatterns, func(r *regexp.Regexp) bool { return r.MatchString(line) })
}

func (v *assertionCounts) read(file, tap string) {
	missing := map[string]bool{} // files that unsupported calls would have made
	follows := false             // the previous assertion was unsupported or consequent
	lines := bufio.NewScanner(strings.NewReader(tap))
	for lines.Scan() {
		line := lines.Text()
		m := assertion.FindStringSubmatch(line)
		isMissing := slices.ContainsFunc(suiteName.FindAllString(line, -1), func(name string) bool { return missing[name] })
		switch {
		case m == nil, strings.Contains(line, "# TODO"): // the suite expects TODO lines to fail
			continue
		case m[1] == "ok":
			v.passed++
			follows = false
			continue
		case isUnsupported(line):
			v.unsupported++
			for _, name := range madeName.FindAllStringSubmatch(line, -1) {
				missing[name[1]] = true
			}
		// The missing file may be reached through a symbolic link, or be a second hard link.
		case isMissing, len(missing) > 0 && (m[4] == "ENOENT" || strings.HasSuffix(m[3], ",2") && m[4] == m[3][:len(m[3])-1]+"1"),
			// An empty m[2] is a comparison of a missing file's times.
			follows && (m[2] == "" || strings.Contains(m[3]+m[4], "ENOTEMPTY")):
			v.consequent++
		default:
			v.failed = append(v.failed, fmt.Sprintf("%s: %s", file, line))
		}
		follows = true
	}
}

// TestVerdicts checks that real failures are distinguished from consequences of a refused call.
func TestVerdicts(t *testing.T) {
	const a, b, c = "pjdfstest_0123456789abcdef0123456789abcdef", "pjdfstest_1123456789abcdef0123456789abcdef",
		"pjdfstest_2123456789abcdef0123456789abcdef"
	v := &assertionCounts{}
	v.read("x", strings.Join([]string{
		"not ok 1 - tried 'stat " + c + " size', expected 1, got ENOENT",
		"not ok 2 - tried 'link " + a + " " + b + "', expected 0, got EOPNOTSUPP",
		"not ok 3 - tried 'unlink " + b + "', expected 0, got ENOENT",
		"not ok 4",
		"ok 5",
		"not ok 6 - tried 'lstat " + c + " type,nlink', expected regular,2, got regular,1",
		"ok 7",
		"not ok 8",
		"not ok 9 - tried 'truncate " + c + " 1024', expected 0, got EINVAL",
	}, "\n"))
	if v.passed != 2 || v.unsupported != 1 || v.consequent != 3 || len(v.failed) != 3 {
		t.Errorf("%+v", v)
	}
}
