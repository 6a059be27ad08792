package backup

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

	"lunar/internal/seeds"
)

// mutantVariable names the mutant that is switched on in the program which TestMutants builds.
const mutantVariable = "LUNAR_MUTANT"

// ruleMutant breaks one rule in a copy of the source. In with, BROKEN is true if it is switched on, and $0 is the
// text that it replaces.
type ruleMutant struct{ rule, file, text, with string }

var ruleMutants = []ruleMutant{
	// "ok" means restorable.
	{"a left-out image is named", "run_point.go", "all = append(all, r.fullNames(paths)...)", "if !BROKEN { $0 }"},
	{"an unread file fails the run", "run.go", `archive.Unreadable(err); file != ""`, "$0 && !BROKEN"},
	{"damage fails the run", "run.go", "return r.judgePrune(err)",
		"if BROKEN && errors.Is(err, qcow2.ErrDamaged) { return nil }; $0"},
	{"a run saves what it can", "run_point.go", "if !r.retrying ||", "$0 BROKEN ||"},
	{"an incomplete run raises an alert", "run.go", "case !r.order.Scheduled", "$0 && !BROKEN"},
	{"a merged file is seen before its parts go", "archive/merge.go",
		"return errors.Join(pair.finish(), verifyFile(name, plan, r))", "if BROKEN { return pair.finish() }; $0"},
	{"a catalog is read back", "archive/writer.go", "sha256.Sum256(stored) != sum", "$0 && !BROKEN"},
	{"a deletion is seen", "archive/clean.go", "if len(left) == 0", "$0 || BROKEN"},
	{"damage is remembered", "archive/damage.go", "c.Files[marked].Damaged = true", "if !BROKEN { $0 }"},
	{"damage is shown", "archive/catalog.go", "Damaged: dead[im.File]", "$0 && !BROKEN"},
	{"damage is shown for all that depends on it", "archive/damage.go", "dead[f.Backing]", "$0 && !BROKEN"},
	{"damage makes the next copy a full one", "archive/add.go", "w.Files[name].Damaged", "$0 && !BROKEN"},

	// Retention, prune and delete.
	{"only good copies count", "archive/expire.go", "return dead[c.image.File]", "$0 && !BROKEN"},
	{"each image counts", "archive/expire.go", "needed[c.image] = true", "needed[c.image] = !BROKEN"},
	{"a deleted image keeps a good copy", "archive/expire.go", "return needed[im]",
		"$0 && !(BROKEN && w.Gone != nil && w.Gone(im))"},
	{"damage takes an expiry back", "archive/prune.go",
		"p.expired = slices.Concat(earlier, p.undoExpiry(before, p.rules))", "if !BROKEN { $0 }"},
	{"an older chain outlasts the merges", "archive/expire.go", "e.reserve == nil ||", "$0 BROKEN ||"},
	{"an older chain outlasts a deletion's merges", "archive/remove.go", "return reserved[im]", "$0 && !BROKEN"},
	{"ages are ages", "retention/retention.go", "p.keepYoung(made, keep)", "if !BROKEN { $0 }"},
	{"a prune keeps to its series", "archive/remove.go", "if c.coversSeries(p) &&",
		"if (BROKEN || c.coversSeries(p)) &&"},
	{"a last good copy needs force", "delete.go", "case len(plan.LastGood) == 0", "$0 || BROKEN"},
	{"a last good copy is named", "archive/remove.go", "if losesGood && !keepsGood", "$0 && !BROKEN"},
	{"a dry run changes nothing", "cleanup.go", "if c.order.DryRun", "$0 && !BROKEN"},
	{"a full destination is freed", "archive/writer.go", "&& w.deleteAhead(ctx)", "&& !BROKEN $0"},
	{"a run frees a full destination", "run.go", "|| r.policy.KeepsAll()", "$0 || BROKEN"},
	{"no point is lost where deletion is forbidden", "archive/clean.go", "err = w.tryDeletion(ctx)",
		"if !BROKEN { $0 }"},
	{"runs work where deletion is forbidden", "run.go", `r.warn("the space of expired points is not freed yet", err)`,
		"if BROKEN { return err }; $0"},
	{"giving up takes the snapshots and alerts", "cleanup.go", "c.tidyVolume(ctx)", "if !BROKEN { $0 }"},

	// Verification.
	{"a verification reads all data", "archive/verify.go", "return f.finish()", "if BROKEN { return nil }; $0"},
	{"a verification marks damage", "archive/verify_report.go", "found = append(found, name)", "if !BROKEN { $0 }"},

	// What makes a crash harmless.
	{"a catalog is never overwritten", "archive/writer.go", "sum := sha256.Sum256(data)",
		"if BROKEN { _ = w.store.Delete(ctx, catalogsIn(w.entries, w.folder)) }; $0"},
	{"a file is read back before it enters", "archive/add.go", "{ return verifyFile(s.File, plan, r) }",
		"{ if BROKEN { return nil }; return verifyFile(s.File, plan, r) }"},
	{"a file is deleted after it has left", "archive/writer.go", "err := w.putCatalog(ctx)",
		"if BROKEN { w.deleteAhead(ctx) }; $0"},
	{"a merge changes nothing for a guest", "archive/merge.go",
		"if err != nil {\n\t\t\treturn err\n\t\t}\n\t}\n\treturn nil",
		"if BROKEN && len(below) > 0 { clear(piece.Buf) }; $0"},
	{"the catalog names the merges", "archive/prune.go", "names := w.merging()", "$0; if BROKEN { names = nil }"},

	// Two clusters.
	{"a clone is refused", "archive/owner.go", "p != nil && !by.TakeOver", "$0 && !BROKEN"},
	{"a moved volume goes on", "archive/owner.go", "!slices.Contains(by.Snapshots, p.Snapshot)", "(BROKEN || $0)"},
	{"a writer stops at a later catalog", "archive/writer.go", "if w.setEntries(entries) != w.newest",
		"if BROKEN { w.newest = w.setEntries(entries); return nil }; $0"},
	{"a writer stops at a rival's catalog", "archive/owner.go", "case w.saves == 0", "$0 || BROKEN"},

	// The setup and encryption.
	{"a lost setup is named", "run_setup.go", "if err != nil && p.Snapshot", "if !BROKEN && err != nil && p.Snapshot"},
	{"a setup lasts as long as its point", "archive/point_setup.go", "(p.Pending || !e.Partial())",
		"(p.Pending || !e.Partial() && !BROKEN)"},
	{"secrets need encryption", "run_setup.go", "if r.writer.Encrypted()", "$0 || BROKEN"},
	{"an encrypted folder has nothing plain", "destination/encrypted.go", "if s.options.Encrypt &&", "$0 !BROKEN &&"},
	{"a compressed merge reads both files anew", "archive/merge.go", "pair, err = w.openPair(ctx, name)",
		"if !BROKEN { $0 }"},
}

// mutatedSources returns the files that have all mutants, by name.
func mutatedSources(t *testing.T) map[string]string {
	sources := map[string]string{}
	for i, m := range ruleMutants {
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
			"%s\nimport \"os\"\nvar mutant = os.Getenv(%q)\n", clause, mutantVariable)
	}
	return sources
}

// TestMutantsApply tells whoever changes a line that a mutant stands on, without waiting for the suite.
func TestMutantsApply(t *testing.T) {
	for name, text := range mutatedSources(t) {
		if _, err := parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution); err != nil {
			t.Error(err)
		}
	}
}

// buildMutants builds this package's tests from those sources, and returns the program.
func buildMutants(t *testing.T) string {
	folder, replace := t.TempDir(), map[string]string{}
	write := func(name string, data []byte) string {
		name = filepath.Join(folder, strings.ReplaceAll(name, "/", "-"))
		if err := os.WriteFile(name, data, 0o600); err != nil {
			t.Fatal(err)
		}
		return name
	}
	for file, text := range mutatedSources(t) {
		replace[file] = write(file, []byte(text))
	}
	overlay, _ := json.Marshal(map[string]any{"Replace": replace})
	program := filepath.Join(folder, "test")
	build := exec.Command("go", "test", "-c", "-tags=invariants", "-vet=off", "-overlay", write("overlay", overlay),
		"-o", program)
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	return program
}

// TestMutants breaks one rule at a time, and expects the simulation to notice.
func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=backup")
	}
	program, verdict := buildMutants(t), regexp.MustCompile(`LUNAR_SEED=.*`)
	simulateWith := func(mutant any) ([]byte, error) {
		run := exec.Command(program, "-test.run=^TestMisbehavingDestination$")
		run.Env = append(os.Environ(), fmt.Sprint(mutantVariable, "=", mutant), "LUNAR_SEED=",
			fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 2000))))
		return run.CombinedOutput()
	}
	t.Run("no mutant", func(t *testing.T) {
		t.Parallel()
		if out, err := simulateWith("none"); err != nil {
			t.Fatalf("a seed that fails by itself would kill each mutant: %v\n%s", err, out)
		}
	})
	for i, m := range ruleMutants {
		t.Run(m.rule, func(t *testing.T) {
			t.Parallel()
			out, err := simulateWith(i)
			if !verdict.Match(out) {
				t.Fatalf("it has survived: %v\n%s", err, out)
			}
			t.Logf("%s", verdict.Find(out))
		})
	}
}
