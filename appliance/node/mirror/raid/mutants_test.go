package raid

import (
	"fmt"
	"os"
	"testing"

	"lunar/internal/mutants"
	"lunar/internal/seeds"
)

const machineFolder = "../../../../datapath/gate/machine/"

// ruleMutants break the rules of package gate, and the simulation must notice each. Rules 1, 6, 8 and 15 live in the
// copy server, the elections and package md, so those mutants change the simulated environment instead.
var ruleMutants = []mutants.Mutant{
	mutants.New("rule 1: a write is answered from the cache", "sim_disk_test.go", "flush() // rule 1",
		"if BROKEN { w.after(tickTime, flush) } else { flush() }"),
	mutants.New("rule 2: a gate fails before the drop", machineFolder+"failure.go",
		"g.requests[tag].stage = stalled", "if BROKEN { m.startDrop(g, cause); m.fail(g); return }\n$0"),
	mutants.New("rule 2: a conflict counts as a drop", "record.go", "if err := r.write(ctx, m); !errors.Is(",
		"if BROKEN { _ = r.write(ctx, m); return nil }\n$0"),
	mutants.New("rule 3: md may skip a leg", machineFolder+"machine.go",
		"func (m *Machine) maySkipALeg(g *gate, r *request) bool {", "$0\nif BROKEN { return false }"),
	mutants.New("rule 4: data overtakes its bit", machineFolder+"bitmap.go",
		"func (m *Machine) lacksBit(g *gate, r *request) bool {", "$0\nif BROKEN { return false }"),
	mutants.New("rule 4: the mark is not stored", "record.go", "m.BitmapIncomplete = true",
		"m.BitmapIncomplete = !BROKEN"),
	mutants.New("rule 5: the last copy is dropped", "record.go", "if isLastCopy(m, id)", "$0 && !BROKEN"),
	mutants.New("rule 6: an admission does not wait for I/O", "sim_disk_test.go", "d.busy == 0", "BROKEN || $0"),
	mutants.New("rule 6: an old session goes on", "sim_gates_test.go", "s.disk.session != s", "$0 && !BROKEN"),
	mutants.New("rule 7: the last copy's gate fails", machineFolder+"failure.go", "func (m *Machine) keep(g *gate) {",
		"$0\nif BROKEN { m.fail(g); return }"),
	mutants.New("rule 8: the predecessor still reads", "sim_term_test.go", "w.now < old.readsUntil", "$0 && !BROKEN"),
	mutants.New("rule 9: an unreachable copy stays current", "rules.go", "makeCurrent(m, nodesOf(kept)...)",
		"if !BROKEN { $0 }"),
	mutants.New("rule 10: unclean copies stay current", "rules.go", "len(current) == len(usable) && sameStop(current)",
		"len(current) == len(usable) && (BROKEN || sameStop(current))"),
	mutants.New("rule 10: a working copy is dropped", "rules.go", "if source.Size < m.Size", "$0 || BROKEN"),
	mutants.New("rule 10: a dropped copy stays a follower", "record.go", "c != nil {\n\t\tc.Follower",
		"c != nil && !BROKEN {\nc.Follower"),
	mutants.New("rule 10: an absent copy stays a follower", "rules.go", "m.Copies[i].Follower = ",
		"$0BROKEN && m.Copies[i].Follower || "),
	mutants.New("rule 10: a follower becomes current at once", "rules.go", "md.InSync && !f.array.ResyncPending",
		"md.InSync && (BROKEN || !f.array.ResyncPending)"),
	mutants.New("a resync starts from a dead source", "members.go", "if err := c.checkSources();",
		"if BROKEN {} else $0"),
	mutants.New("rule 11: the leg is not covered", "members.go", "if err := c.Gates.Cover(", "if BROKEN {} else $0"),
	mutants.New("rule 11: earlier writes are not covered", "members.go", "if err := c.Array.Drain();",
		"if BROKEN {} else $0"),
	mutants.New("rule 11: the superblock is only in the cache", "members.go",
		"that cannot be assembled.\n", "$0if BROKEN {} else "),
	mutants.New("rule 11: the revision is read after the checks", "members.go", "if m.Replacement.ID() ==",
		"if BROKEN { if m, err = c.Record.read(ctx); err != nil || m.Disk(l.CopyID) == nil { return err } }\n$0"),
	mutants.New("rule 11: the drop of a stale copy writes nothing", "record.go",
		"return r.update(ctx, func(m *records.Mirror) error { return drop(",
		"if BROKEN { if m, err := r.read(ctx); err == nil && !m.IsCurrentDisk(id) { return nil } }\n$0"),
	mutants.New("rule 12: an incomplete bitmap is used", "rules.go", "if m.BitmapIncomplete", "$0 && !BROKEN"),
	mutants.New("rule 12: a crash in a resync marks no copy", "rules.go", "; c.ResyncBegun", "$0 && !BROKEN"),
	mutants.New("rule 13: a restored record is believed", "sim_store_test.go", "m = m.WithCurrent(time.Time{}) //",
		"if !BROKEN { m = m.WithCurrent(time.Time{}) } //"),
	mutants.New("rule 13: the first copy wins", "rules.go", "if err := checkWinner(",
		"if BROKEN && all[0].InSync { return all[:1], nil }\n$0"),
	mutants.New("rule 13: the winner may know another copy", "rules.go", "if members > stoppedWith", "$0 && !BROKEN"),
	mutants.New("rule 14: the last current copy is removed", "record.go", "if c := m.Copy(node); c != nil && drop(",
		"for _, c := range m.Copies { if BROKEN && m.IsOnlyCurrent(node) { makeCurrent(m, c.Node) } }\n$0"),
	mutants.New("rule 14: a replacement takes over before it is filled", "copies.go", "m.Replacement = c\n",
		"if BROKEN { *m.Copy(c.Node) = c; return nil }\n$0"),
	mutants.New("rule 14: the old copy outlasts its replacement", "members.go", "*m.Copy(l.Node) = m.Replacement",
		"if !BROKEN { $0 }"),
	mutants.New("rule 15: a returning copy loses its bad-block log", "sim_array_test.go", "sb.Number = r.number",
		"$0\nif BROKEN { r.bad = 0 }"),
	mutants.New("rule 16: a write is answered before the log", machineFolder+"badblocks.go", "if !b.changed &&",
		"if BROKEN && r.overBad || !b.changed &&"),
	mutants.New("rule 16: garbage reaches a named copy", machineFolder+"badblocks.go",
		"func (m *Machine) mayBeGarbage(g *gate, r *request) bool {", "$0\nif BROKEN { return false }"),
}

// backupMutants break conditions that others back up in all but the rarest runs. The unit tests must notice these.
var backupMutants = []mutants.Mutant{
	mutants.New("rule 6: any term is confirmed", "record.go", "Confirm(ctx context.Context, id records.CopyID) error {",
		"$0\nif BROKEN { return nil }"),
	mutants.New("rule 13: both copies may have run alone", "rules.go", "case !c.ranWith(winner)", "$0 && !BROKEN"),
	mutants.New("rule 12: a choice marks no copy", "copies.go", "markFull(&m)", "if !BROKEN { $0 }"),
	mutants.New("rule 12: a bad-block log may have been lost", "rules.go", "case c.ResyncBegun && slices",
		"case !BROKEN && c.ResyncBegun && slices"),
	mutants.New("rule 12: a bad-block log may be out of date", "rules.go", "len(sb.BadBlocks) > 0", "$0 && !BROKEN"),
	mutants.New("rule 13: a copy that was being filled is ignored", "rules.go",
		"case c.Slot == md.Spare || c.Events >= winner.Events:", "case BROKEN && !c.InSync:\n$0"),
	mutants.New("rule 13: a copy is removed before the choice", "copies.go",
		"node string) error {\n\tswitch {\n\tcase len(m.Current) == 0", "$0 && !BROKEN"),
	mutants.New("rule 12: a resync marks no other copy", "members.go", "markFull(&f.record, id)",
		"if !BROKEN { $0 }"),
	mutants.New("rule 12: a grow is ignored", "rules.go", "sb.Size != array.Size", "$0 && !BROKEN"),
	mutants.New("rule 2: the term is no condition", "record.go", "return r.Store.ReplaceMirror(",
		"if BROKEN { r.Term.Key = records.AnyTerm }\n$0"),
	mutants.New("rule 6: a term outlasts a restore", "record.go", "m.LinkNonce != r.Term.Nonce", "$0 && !BROKEN"),
	mutants.New("rule 12: a follower trusts an incomplete bitmap", "coordinator.go", "how = md.InFull",
		"if !BROKEN { $0 }"),
	mutants.New("rule 10: a choice leaves a follower", "copies.go", "setFollowers(&m)", "if !BROKEN { $0 }"),
	mutants.New("rule 13: a copy takes itself for the winner", "rules.go", "c.Number != other.Number",
		"(BROKEN || $0)"),
	mutants.New("an abandoned resync goes unnoticed", "members.go", "c.idleSteps < maxIdleSteps", "BROKEN || $0"),
	mutants.New("a grow needs no room", "members.go", ".Room < size", "$0 && !BROKEN"),
	mutants.New("an unconverted copy is used", "rules.go", "m.PendingCopy(node) != nil", "$0 && !BROKEN"),
}

func TestMutantsFit(t *testing.T) {
	mutants.Apply(t, ruleMutants)
	mutants.Apply(t, backupMutants)
}

func TestMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=mirror")
	}
	count := fmt.Sprint("LUNAR_SEEDS=", len(seeds.List(t, 100000)))
	t.Run("rules", func(t *testing.T) {
		mutants.Hunt(t, ruleMutants, `LUNAR_SEED=.*`, count, "-test.run=^TestSimulation$")
	})
	t.Run("backups", func(t *testing.T) {
		mutants.Hunt(t, backupMutants, `--- FAIL: .*`, count, "-test.failfast", "-test.skip=Mutants|Simulation")
	})
}
