package main

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"lunar/appliance/test/tiers"
)

// outputGrace is how long a command may take to clean up after an interrupt, or keep its output open after its end.
const outputGrace = 30 * time.Second

// testEnvironment provides what tests need: tools, programs, folders and variables.
type testEnvironment struct {
	root, cacheFolder string            // absolute
	scratch           string            // the folder for scratch files that may be in memory
	variables         map[string]string // for Part.Env
	made              map[string]bool   // the make targets that this run has built
	setupTime         time.Duration     // spent on those targets
}

func newTestEnvironment(ctx context.Context, tree *tiers.Tree, cache string) (*testEnvironment, error) {
	root, rootErr := os.Getwd()
	cache, cacheErr := filepath.Abs(cache)
	scratch, scratchErr := exec.CommandContext(ctx, "appliance/test/scratch.sh").Output()
	if err := errors.Join(rootErr, cacheErr, scratchErr); err != nil {
		return nil, err
	}
	commit, _ := tree.Git(ctx, "rev-parse", "HEAD") // `make test` also works in an unpacked archive
	return &testEnvironment{
		root: root, cacheFolder: cache, scratch: strings.TrimSpace(string(scratch)), made: map[string]bool{},
		variables: map[string]string{
			"ROOT": root, "CACHE": cache, "LAST_RELEASE": os.Getenv("LAST_RELEASE"),
			"COMMIT_SEED": commitSeed(commit),
		},
	}, nil
}

func commitSeed(commit string) string { return fmt.Sprint(crc32.ChecksumIEEE([]byte(commit))) }

// prepare installs and builds what a step needs, and returns the test program of each package.
func (e *testEnvironment) prepare(ctx context.Context, s tiers.Step, log io.Writer) (map[string]string, error) {
	install := sync.OnceValue(func() error { return runMake(ctx, log, "debian-packages", "SETS=client "+s.Debian) })
	go func() { _ = install() }()
	if s.Build == tiers.Race { // needs gcc
		_ = install()
	}
	programs, err := e.buildPrograms(ctx, s.Build, s.Folders(), log)
	if err = errors.Join(err, install()); err != nil {
		return nil, err
	}
	needs := strings.Fields("test-programs " + s.Needs)
	if s.UserMode {
		needs = append(needs, "usermode")
	}
	for _, target := range needs {
		if err := e.makeOnce(ctx, log, target); err != nil {
			return nil, err
		}
	}
	return programs, nil
}

func (e *testEnvironment) makeOnce(ctx context.Context, log io.Writer, target string) error {
	if e.made[target] {
		return nil
	}
	began := time.Now()
	err := runMake(ctx, log, target)
	e.setupTime += time.Since(began)
	e.made[target] = err == nil
	return err
}

func (e *testEnvironment) expand(text string) string {
	return os.Expand(text, func(name string) string { return e.variables[name] })
}

// environ returns the variables of a part's tests. The caller's variables override the table's. A value with a
// wildcard stands for the first file that matches.
func (e *testEnvironment) environ(p *tiers.Part) []string {
	env := slices.Concat(os.Environ(), []string{
		"LUNAR_BIN=" + filepath.Join(e.root, "build", "test-bin"),
		"LUNAR_RELEASE_BIN=" + filepath.Join(e.cacheFolder, "releases"),
		"LUNAR_KEEP_FAILED=" + filepath.Join(e.root, failedLogsFolder(p.Name)),
		"GORACE=atexit_sleep_ms=0", // the race detector would sleep for a second at the exit of each child process
	})
	for setting := range strings.FieldsSeq(p.Env) {
		name, value, _ := strings.Cut(e.expand(setting), "=")
		if _, set := os.LookupEnv(name); set {
			continue
		}
		if files, _ := filepath.Glob(value); len(files) > 0 {
			value = files[0]
		}
		env = append(env, name+"="+value)
	}
	return env
}

func runMake(ctx context.Context, log io.Writer, target string, variables ...string) error {
	argv := append([]string{"make", "--no-print-directory", target}, variables...)
	if err := groupCommand(ctx, log, argv).Run(); err != nil {
		return fmt.Errorf("make %s: %w", target, err)
	}
	return nil
}

// groupCommand returns a command whose whole process group is terminated when ctx ends.
func groupCommand(ctx context.Context, output io.Writer, argv []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, argv[0], argv[1:]...)
	cmd.Stdout, cmd.Stderr = output, output
	cmd.WaitDelay = outputGrace
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
	return cmd
}
