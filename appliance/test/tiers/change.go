package tiers

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path"
	"slices"
	"strconv"
	"strings"
)

// emptyTree is git's name of a tree without files.
const emptyTree = "4b825dc642cb6eb9a060e54bf8d69288fbee4904"

// Change is the difference between a commit and the working tree.
type Change struct {
	Lines map[string]int // added and deleted lines by file; at least 1
	// Tests holds the tests that are new, or whose function or a helper in the same file differs.
	Tests map[*Test]bool
	// BaseMissing means that the clone lacks the commit, so everything counts as changed.
	BaseMissing bool
}

// Git runs git in the checkout and returns the output without the final newline.
func (tree *Tree) Git(ctx context.Context, args ...string) (string, error) {
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, "git", args...)
	cmd.Dir = tree.root
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("git %s: %w: %s", args[0], err, &stderr)
	}
	return strings.TrimSuffix(string(out), "\n"), nil
}

// ChangeSince compares the working tree, including untracked files, with the commit base.
func (tree *Tree) ChangeSince(ctx context.Context, base string) (*Change, error) {
	c := &Change{Lines: map[string]int{}, Tests: map[*Test]bool{}}
	commit, err := tree.Git(ctx, "rev-parse", "--verify", "--end-of-options", base+"^{commit}")
	if err != nil {
		commit = emptyTree
		c.BaseMissing = true
	}
	if err := tree.countLines(ctx, commit, c); err != nil {
		return nil, err
	}
	// A test that only moved to another file is not a changed test.
	before := map[string]bool{}
	for file := range c.Lines {
		if !c.BaseMissing && strings.HasSuffix(file, "_test.go") {
			for _, t := range tree.testsAt(ctx, commit, file) {
				before[t.file.testText(t.Name)] = true
			}
		}
	}
	for _, t := range tree.Tests {
		if c.Lines[t.file.path] > 0 && !before[t.file.testText(t.Name)] {
			c.Tests[t] = true
		}
	}
	return c, ctx.Err()
}

// testsAt returns a file's tests at a commit, or none if the file was absent or invalid there.
func (tree *Tree) testsAt(ctx context.Context, commit, file string) []*Test {
	text, _ := tree.Git(ctx, "show", commit+":"+file)
	if f, err := parseFile(file, text); err == nil {
		return f.tests
	}
	return nil
}

func (tree *Tree) countLines(ctx context.Context, commit string, c *Change) error {
	tracked, err := tree.Git(ctx, "diff", "--numstat", "--no-renames", "-z", commit, "--")
	if err != nil {
		return err
	}
	for record := range strings.SplitSeq(tracked, "\x00") {
		if fields := strings.SplitN(record, "\t", 3); len(fields) == 3 {
			added, _ := strconv.Atoi(fields[0]) // "-" for a binary file
			deleted, _ := strconv.Atoi(fields[1])
			c.Lines[fields[2]] = max(added+deleted, 1)
		}
	}
	untracked, err := tree.Git(ctx, "ls-files", "--others", "--exclude-standard", "-z")
	for file := range strings.SplitSeq(untracked, "\x00") {
		if file != "" {
			text, _ := os.ReadFile(path.Join(tree.root, file)) // a broken link counts as one line
			c.Lines[file] = max(bytes.Count(text, []byte("\n")), 1)
		}
	}
	return err
}

func (c *Change) linesIn(wanted func(file string) bool) (lines int) {
	for file, n := range c.Lines {
		if wanted(file) {
			lines += n
		}
	}
	return lines
}

// linesAbout counts the changed lines in a part's About. Unit tests do not count, since no other part runs their code.
func (c *Change) linesAbout(p *Part) int {
	about := strings.Fields(p.About)
	return c.linesIn(func(file string) bool {
		isTest := strings.HasSuffix(file, "_test.go") || strings.Contains(file, "/testdata/")
		return (!isTest || within(fullPath("test"), file)) &&
			slices.ContainsFunc(about, func(top string) bool { return within(fullPath(top), file) })
	})
}

// linesOfPackages counts the changed lines in packages, including their tests and test data.
func (c *Change) linesOfPackages(folders ...string) int {
	return c.linesIn(func(file string) bool {
		folder, _, _ := strings.Cut(path.Dir(file), "/testdata")
		return slices.Contains(folders, folder)
	})
}
