package main

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"

	"lunar/appliance/test/tiers"
)

// buildFlags has the flags of each build. -s saves link time; stack traces do not need the symbol table.
var buildFlags = map[tiers.Build][]string{
	"":               {"-ldflags=-s", "-tags=invariants"},
	tiers.Race:       {"-ldflags=-s", "-tags=invariants", "-race"},
	tiers.Peer:       {"-ldflags=-s -checklinkname=0", "-tags=invariants,giouring"},
	tiers.Production: {"-ldflags=-s"},
}

// buildPrograms returns the test program of each package. A package that does not compile has no program, so that its
// tests fail and the other tests still run.
//
// Clones share programs through hard links in the cache. The go command compares a program's build ID with the
// sources, and replaces a stale file without writing into it. So a program of another clone is never wrong, and never
// changes while it runs.
func (e *testEnvironment) buildPrograms(
	ctx context.Context, build tiers.Build, folders []string, log io.Writer,
) (map[string]string, error) {
	buildName := cmp.Or(string(build), "plain")
	cached := func(folder string) string { return filepath.Join(e.cacheFolder, "tests", buildName, folder+".test") }
	programs := map[string]string{}
	for i, batch := range separateNamesakes(folders) {
		dir := filepath.Join(e.root, "build", "tests", buildName, strconv.Itoa(i))
		program := func(folder string) string { return filepath.Join(dir, path.Base(folder)+".test") }
		for _, folder := range batch {
			shareFile(cached(folder), program(folder))
		}
		failed := compileTests(ctx, build, dir, batch, io.Discard) != nil
		for _, folder := range batch {
			if !failed || compileTests(ctx, build, dir, []string{folder}, io.MultiWriter(log, os.Stderr)) == nil {
				programs[folder] = program(folder)
				shareFile(program(folder), cached(folder))
			}
		}
	}
	return programs, ctx.Err()
}

// separateNamesakes divides packages into batches, since go test names a program by the last element of its folder.
func separateNamesakes(folders []string) (batches [][]string) {
	namesakes := map[string]int{}
	for _, folder := range folders {
		i := namesakes[path.Base(folder)]
		namesakes[path.Base(folder)]++
		if i == len(batches) {
			batches = append(batches, nil)
		}
		batches[i] = append(batches[i], folder)
	}
	return batches
}

func compileTests(ctx context.Context, build tiers.Build, dir string, folders []string, log io.Writer) error {
	// go vet's checks are part of `make lint`.
	argv := slices.Concat([]string{"go", "test", "-c", "-vet=off", "-o", dir + "/"}, buildFlags[build])
	if flag := os.Getenv("TEST_GCFLAGS"); flag != "" && build != tiers.Production {
		argv = append(argv, flag)
	}
	// Many packages keep all cores busy, and a compiler or linker with one thread needs less processor time.
	if len(folders) >= 2*runtime.NumCPU() {
		argv = append(argv, "-toolexec=env GOMAXPROCS=1 GOGC=off GOMEMLIMIT=1GiB")
	}
	for _, folder := range folders {
		argv = append(argv, "./"+folder)
	}
	work, err := os.MkdirTemp("", "go-work") // an interrupted go command leaves its files behind
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(work) }()
	cmd := groupCommand(ctx, log, argv)
	cmd.Env = append(os.Environ(), "GOTMPDIR="+work, "GOGC=400") // GOGC trades memory for a quarter of the time
	if build == tiers.Race {
		cmd.Env = append(cmd.Env, "CGO_ENABLED=1")
	}
	return cmd.Run()
}

// shareFile atomically replaces to by a hard link of from. A failure, as between file systems, only costs a build.
func shareFile(from, to string) {
	temporary := fmt.Sprintf("%s.%d", to, os.Getpid())
	if os.MkdirAll(filepath.Dir(to), 0o755) == nil && os.Link(from, temporary) == nil {
		_ = os.Rename(temporary, to)
		_ = os.Remove(temporary) // rename does nothing if both names are the same file
	}
}
