package main

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

const modulePrefix = "lunar/"

// testPackage is a package that has tests.
type testPackage struct {
	folder  string // below the module's root
	program string // absolute
	batch   int    // go test names a program by the last part of its folder, so namesakes are built apart
}

// listPackages returns the packages of the command line that may have tests of its tier.
func listPackages(ctx context.Context, o *runOptions) ([]testPackage, error) {
	const withTests = "{{if or .TestGoFiles .XTestGoFiles}}{{.ImportPath}}{{end}}"
	out, err := goCommand(ctx, o, []string{"list", "-f", withTests}, o.packages).Output()
	if err != nil {
		return nil, fmt.Errorf("go list: %w", err)
	}
	programs, err := filepath.Abs(o.programs)
	if err != nil {
		return nil, err
	}
	var packages []testPackage
	namesakes := map[string]int{}
	for importPath := range strings.FieldsSeq(string(out)) {
		folder := strings.TrimPrefix(importPath, modulePrefix)
		if o.tier != "" && o.tier != tierAll && !mayHaveTier(folder, o.tier) {
			continue
		}
		name := path.Base(folder)
		batch := namesakes[name]
		namesakes[name]++
		packages = append(packages, testPackage{folder, filepath.Join(programs, strconv.Itoa(batch), name+".test"), batch})
	}
	return packages, nil
}

// buildPrograms builds each package's test program, unless it is current.
func buildPrograms(ctx context.Context, o *runOptions, packages []testPackage) error {
	for batch := 0; ; batch++ {
		var folders []string
		var dir string
		for _, p := range packages {
			if p.batch == batch {
				folders, dir = append(folders, "./"+p.folder), filepath.Dir(p.program)
			}
		}
		if folders == nil {
			return nil
		}
		// go vet's checks are part of `make lint`.
		cmd := goCommand(ctx, o, []string{"test", "-c", "-vet=off", "-o", dir + "/"}, folders)
		cmd.Stdout = os.Stdout
		if err := cmd.Run(); err != nil {
			return fmt.Errorf("build the tests: %w", err)
		}
	}
}

func goCommand(ctx context.Context, o *runOptions, verb, packages []string) *exec.Cmd {
	flags := strings.Fields(o.buildFlags)
	cmd := exec.CommandContext(ctx, "go", slices.Concat(verb, flags, packages)...)
	cmd.Env = append(os.Environ(), "GOGC=400") // trades memory for a quarter of the time
	if slices.Contains(flags, "-race") {
		cmd.Env = append(cmd.Env, "CGO_ENABLED=1")
	}
	cmd.Stderr = os.Stderr
	return cmd
}
