package backup

import (
	"fmt"
	"os"
	"testing"

	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

var breaks = mutants.New

var ruleMutants = []mutants.Mutant{
	// "ok" means restorable.
	breaks("a left-out image is named", "run_point.go",
		"all = append(all, r.fullNames(paths)...)", "if !BROKEN { $0 }"),
	breaks("an unread file fails the run", "run.go", `archive.Unreadable(err); file != ""`, "$0 && !BROKEN"),
	breaks("damage fails the run", "run.go", "return r.judgePrune(err)",
		"if BROKEN && errors.Is(err, qcow2.ErrDamaged) { return nil }; $0"),
	breaks("a run saves what it can", "run_point.go", "if !r.retrying ||", "$0 BROKEN ||"),
	breaks("an incomplete run raises an alert", "run.go", "case !r.order.Scheduled", "$0 && !BROKEN"),
	breaks("a merged file is seen before its parts go", "archive/merge.go",
		"return errors.Join(pair.finish(), verifyFile(name, plan, sums.Tee(r)))",
		"if BROKEN { return pair.finish() }; $0"),
	breaks("a catalog is read back", "archive/writer.go", "sha256.Sum256(stored) != sum", "$0 && !BROKEN"),
	breaks("a deletion is seen", "archive/clean.go", "if len(left) == 0", "$0 || BROKEN"),
	breaks("damage is remembered", "archive/damage.go", "c.Files[marked].Damaged = true", "if !BROKEN { $0 }"),
	breaks("damage is shown", "archive/catalog.go", "Damaged: dead[im.File]", "$0 && !BROKEN"),
	breaks("damage is shown for all that depends on it", "archive/damage.go", "dead[f.Backing]", "$0 && !BROKEN"),
	breaks("damage makes the next copy a full one", "archive/add.go", "w.Files[name].Damaged", "$0 && !BROKEN"),

	// Retention, prune and delete.
	breaks("only good copies count", "archive/expire.go", "return dead[c.image.File]", "$0 && !BROKEN"),
	breaks("each image counts", "archive/expire.go", "needed[c.image] = true", "needed[c.image] = !BROKEN"),
	breaks("a deleted image keeps a good copy", "archive/expire.go", "return needed[im]",
		"$0 && !(BROKEN && w.Gone != nil && w.Gone(im))"),
	breaks("damage takes an expiry back", "archive/prune.go",
		"p.expired = slices.Concat(earlier, p.undoExpiry(before, p.rules))", "if !BROKEN { $0 }"),
	breaks("an older chain outlasts the merges", "archive/expire.go", "e.reserve == nil ||", "$0 BROKEN ||"),
	breaks("an older chain outlasts a deletion's merges", "archive/remove.go", "return reserved[im]", "$0 && !BROKEN"),
	breaks("ages are ages", "retention/retention.go", "p.keepYoung(made, keep)", "if !BROKEN { $0 }"),
	breaks("a prune keeps to its series", "archive/remove.go", "if c.coversSeries(p) &&",
		"if (BROKEN || c.coversSeries(p)) &&"),
	breaks("a last good copy needs force", "delete.go", "case len(plan.LastGood) == 0", "$0 || BROKEN"),
	breaks("a last good copy is named", "archive/remove.go", "if losesGood && !keepsGood", "$0 && !BROKEN"),
	breaks("a dry run changes nothing", "cleanup.go", "if c.order.DryRun", "$0 && !BROKEN"),
	breaks("a full destination is freed", "archive/writer.go", "&& w.deleteAhead(ctx)", "&& !BROKEN $0"),
	breaks("a run frees a full destination", "run.go", "|| r.policy.KeepsAll()", "$0 || BROKEN"),
	breaks("no point is lost where deletion is forbidden", "archive/clean.go", "err = w.tryDeletion(ctx)",
		"if !BROKEN { $0 }"),
	breaks("runs work where deletion is forbidden", "run.go",
		`r.warn("the space of expired points is not freed yet", err)`,
		"if BROKEN { return err }; $0"),
	breaks("giving up takes the snapshots and alerts", "cleanup.go", "c.tidyVolume(ctx)", "if !BROKEN { $0 }"),

	// Verification.
	breaks("a verification reads all data", "archive/verify.go", "return f.finish()", "if BROKEN { return nil }; $0"),
	breaks("a verification marks damage", "archive/verify_report.go",
		"found = append(found, name)", "if !BROKEN { $0 }"),

	// What makes a crash harmless.
	breaks("a catalog is never overwritten", "archive/writer.go", "sum := sha256.Sum256(data)",
		"if BROKEN { _ = w.store.Delete(ctx, catalogsIn(w.entries, w.folder)) }; $0"),
	breaks("a file is read back before it enters", "archive/add.go", "s.fill), verify)",
		"s.fill), func(r io.Reader) error { if BROKEN { return nil }; return verify(r) })"),
	breaks("a file is deleted after it has left", "archive/writer.go", "err := w.putCatalog(ctx)",
		"if BROKEN { w.deleteAhead(ctx) }; $0"),
	breaks("a merge changes nothing for a guest", "archive/merge.go",
		"if err != nil {\n\t\t\treturn err\n\t\t}\n\t}\n\treturn nil",
		"if BROKEN && len(below) > 0 { clear(piece.Buf) }; $0"),
	breaks("the catalog names the merges", "archive/prune.go", "names := w.merging()", "$0; if BROKEN { names = nil }"),

	// Clones and pins.
	breaks("a shared file outlives its own copy", "archive/prune.go", "refer(c.Files[name].Backing)",
		`if lower := c.Files[name].Backing; !BROKEN || lower == "" || lower[:3] == name[:3] { $0 }`),
	breaks("only an empty increment is skipped", "archive/clones.go", "f.Length == qcow2.Plan{Size: f.Size}.FileSize()",
		"(BROKEN || $0)"),
	breaks("a pinned point stays", "archive/damage.go", "ok && !pin.expired()", `$0 && !(BROKEN && pin.Mapping == "")`),
	breaks("a mapped file is not merged", "archive/pins.go", "files[name] = true", "if !BROKEN { $0 }"),

	// Two clusters.
	breaks("a clone is refused", "archive/owner.go", "p != nil && !by.TakeOver", "$0 && !BROKEN"),
	breaks("a moved volume goes on", "archive/owner.go",
		"!slices.Contains(by.Snapshots, p.Snapshot)", "(BROKEN || $0)"),
	breaks("a writer stops at a later catalog", "archive/writer.go", "if w.setEntries(entries) != w.newest",
		"if BROKEN { w.newest = w.setEntries(entries); return nil }; $0"),
	breaks("a writer stops at a rival's catalog", "archive/rival.go", "case w.saves == 0", "$0 || BROKEN"),

	// The setup and encryption.
	breaks("a lost setup is named", "run_setup.go",
		"if err != nil && p.Snapshot", "if !BROKEN && err != nil && p.Snapshot"),
	breaks("a setup lasts as long as its point", "archive/point_setup.go", "(p.Pending || !e.Partial())",
		"(p.Pending || !e.Partial() && !BROKEN)"),
	breaks("secrets need encryption", "run_setup.go", "if r.writer.Encrypted()", "$0 || BROKEN"),
	breaks("an encrypted folder has nothing plain", "destination/encrypted.go",
		"if s.options.Encrypt &&", "$0 !BROKEN &&"),
	breaks("a compressed merge reads both files anew", "archive/merge.go", "pair, err = w.openPair(ctx, name)",
		"if !BROKEN { $0 }"),
}

// TestMutantsApply tells whoever changes a line that a mutant stands on, without waiting for the suite.
func TestMutantsApply(t *testing.T) { mutants.Apply(t, ruleMutants) }

// TestMutants breaks one rule at a time, and expects the simulation to notice.
func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=backup")
	}
	mutants.Hunt(t, ruleMutants, `LUNAR_SEED=.*`, fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 2000))),
		"-test.run=^TestMisbehavingDestination$")
}
