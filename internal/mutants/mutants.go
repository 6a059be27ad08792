// Package mutants shows that a package's tests notice each of its rules: it breaks one at a time, in a copy of
// the source. All mutants are built into one program, where a variable switches one on.
package mutants

import (
	"encoding/json"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Variable names the mutant that is switched on.
const Variable = "LUNAR_MUTANT"

// Mutant breaks one rule.
type Mutant struct{ rule, file, text, with string }

// New returns a mutant that replaces the only occurrence of text in file. In with, BROKEN is true if the mutant
// is switched on, and $0 is the text.
func New(rule, file, text, with string) Mutant { return Mutant{rule, file, text, with} }

// Apply returns the files that have all mutants, by name. The test fails if a mutant no longer fits its file.
func Apply(t *testing.T, all []Mutant) map[string]string {
	sources := map[string]string{}
	for i, m := range all {
		if sources[m.file] == "" {
			data, err := os.ReadFile(m.file)
			if err != nil {
				t.Fatal(err)
			}
			sources[m.file] = string(data)
		}
		if n := strings.Count(sources[m.file], m.text); n != 1 {
			t.Errorf("%s: %s has %q %d times; adapt the mutant", m.rule, m.file, m.text, n)
			continue
		}
		with := strings.NewReplacer("BROKEN", fmt.Sprintf(`(mutant == "%d")`, i), "$0", m.text).Replace(m.with)
		sources[m.file] = strings.Replace(sources[m.file], m.text, with, 1)
		clause := regexp.MustCompile(`(?m)^package \w+`).FindString(sources[m.file])
		sources[filepath.Join(filepath.Dir(m.file), "mutant.go")] = fmt.Sprintf(
			"%s\nimport \"os\"\nvar mutant = os.Getenv(%q)\n", clause, Variable)
	}
	for name, text := range sources {
		if _, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution); err != nil {
			t.Error(err)
		}
	}
	return sources
}

// build builds the calling package's tests with the mutants, and returns the program.
func build(t *testing.T, all []Mutant) string {
	folder, replace := t.TempDir(), map[string]string{}
	write := func(name string, data []byte) string {
		name = filepath.Join(folder, strings.ReplaceAll(name, "/", "-"))
		if err := os.WriteFile(name, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	for file, text := range Apply(t, all) {
		replace[file] = write(file, []byte(text))
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replace})
	program := filepath.Join(folder, "test")
	cmd := exec.Command("go", "test", "-c", "-tags=invariants", "-vet=off", "-overlay", write("overlay", overlay),
		"-o", program)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// Hunt runs the package's tests with each mutant, with the flags and one more variable such as LUNAR_SEEDS=9.
// They must pass without a mutant, and with each print something that matches verdict. The seeds are always the same.
func Hunt(t *testing.T, all []Mutant, verdict, setting string, flags ...string) {
	program, killed := build(t, all), regexp.MustCompile(verdict)
	runWith := func(mutant any, folder string) ([]byte, error) {
		run := exec.Command(program, flags...)
		run.Env = append(os.Environ(), fmt.Sprint(Variable, "=", mutant), "LUNAR_SEED=", "LUNAR_FIRST_SEED=",
			"TMPDIR="+folder, setting)
		return run.CombinedOutput()
	}
	t.Run("no mutant", func(t *testing.T) {
		t.Parallel()
		if out, err := runWith("none", os.TempDir()); err != nil {
			t.Fatalf("a seed that fails by itself would kill each mutant: %v\n%s", err, out)
		}
	})
	for i, m := range all {
		t.Run(m.rule, func(t *testing.T) {
			t.Parallel()
			out, err := runWith(i, scratchFolder(t))
			if !killed.Match(out) {
				t.Fatalf("it has survived: %v\n%s", err, out)
			}
			t.Logf("%s", killed.Find(out))
		})
	}
}

// scratchFolder returns a folder for a mutant, which may crash before it has removed its files. The path is shorter than
// that of t.TempDir, because a socket's path is limited.
func scratchFolder(t *testing.T) string {
	folder, err := os.MkdirTemp("", "m")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := os.RemoveAll(folder); err != nil {
			t.Error(err)
		}
	})
	return folder
}
