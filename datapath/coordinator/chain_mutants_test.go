package coordinator_test

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

const chainPackage = "internal/chain/"

var chainMutants = []mutants.Mutant{
	mutants.New("SaveBeforeChange: lanes", "carrier.go", "t.Write && im.saver", "!BROKEN && $0"),
	mutants.New("SaveBeforeChange: batches", "batch.go", "fw.saveBatch(writes)", "if !BROKEN { $0 }"),
	mutants.New("SaveBeforeChange: removals", "chain_save.go", "if !w.Needs(r) {", "if BROKEN || !w.Needs(r) {"),
	mutants.New("SaveBeforeChange: buffered writes", "clones.go", "return im.saver.save(r)", "if BROKEN { return nil }; $0"),
	mutants.New("SaveBeforeChange: closed shrinks", "resize.go", "!c.vol.Chains.Has(st.ID)", "(BROKEN || $0)"),
	mutants.New("SaveBeforeChange: grants", chainPackage+"writer.go", "part.State = layout.Shared", "if !BROKEN { $0 }"),
	mutants.New("SaveBeforeChange: holes", chainPackage+"save.go", "w.setHoles(content, hole)", "if !BROKEN { $0 }"),
	mutants.New("OnlyWrittenCounts", chainPackage+"layer_reader.go", "origin := front.Off",
		"for i, e := range extents { if BROKEN && e.State == layout.Unwritten { extents[i].State = layout.Written } }; $0"),
	mutants.New("FirstLayerWins", chainPackage+"shared_file.go", "readers = append(readers, reader)",
		"if BROKEN { readers = append([]*layerReader{reader}, readers...) } else { $0 }"),
	mutants.New("DataAndHolesAgree", chainPackage+"save.go", "holes = append(holes, w.unsavedIn(hole)...)",
		"if BROKEN { holes = append(holes, hole) } else { $0 }"),
	mutants.New("LayersAfterBase: reads", chainPackage+"view_read.go", "_, err = v.readSaved(ctx, p, off, unsaved)",
		"if !BROKEN { $0 }"),
	mutants.New("LayersAfterBase: lanes", chainPackage+"view_read.go", "ok && now == s.piece", "BROKEN || $0"),
	mutants.New("LayersAfterBase: caches", chainPackage+"view.go", "if l.active() {", "if l.active() && !BROKEN {"),
	mutants.New("IndexOfSealedLayers: the active layer", chainPackage+"index.go", "l.active() || g.extentAt(off)",
		"!BROKEN && $0"),
	mutants.New("IndexOfSealedLayers: the Writer", chainPackage+"index.go", "case len(rest) == 1 && rest[0].active():",
		"case BROKEN && len(rest) == 1 && rest[0].active():\n$0"),
	mutants.New("IndexOfSealedLayers: new layers", chainPackage+"index.go", "x.generation == x.chain.generation.Load()",
		"BROKEN && x.generation > 0 || $0"),
	mutants.New("IndexOfSealedLayers: merged layers", chainPackage+"index.go", "x.layers[i].last >= number",
		"$0 && (!BROKEN || x.layers[i].first >= number)"),
	mutants.New("HolesAtOnce", chainPackage+"index.go", "l.content != nil", "BROKEN || $0"),
	mutants.New("HolesAtOnce: unverified points", chainPackage+"view.go", `damage == ""`, "BROKEN || $0"),
	mutants.New("MergeAddsOnly", chainPackage+"merge.go", "s.eachSaved(ctx, readers, layout.Range{Len: older.span}",
		"s.eachSaved(ctx, readers[map[bool]int{true: 1}[BROKEN]:], layout.Range{Len: older.span}"),
	mutants.New("a merge keeps the holes", chainPackage+"page_update.go", "u.setHoles(u.content, part)", "if !BROKEN { $0 }"),
	mutants.New("no merge across a point", chainPackage+"merge.go", "!starts[younger.first]", "(BROKEN || $0)"),
	mutants.New("all beyond a span was a hole", chainPackage+"layer_reader.go", "if r.Off >= l.span {",
		"if BROKEN && r.Off >= l.span { return layout.Extent{FileOff: r.Off, Len: r.Len}, nil }; $0"),
	mutants.New("Sealed: the image", chainPackage+"judge.go", "found.record.seal != seal{base.Modified, base.Size}", "!BROKEN && $0"),
	mutants.New("Sealed: the change time", chainPackage+"judge.go", "found.status.changed != base.Changed", "!BROKEN && $0"),
	mutants.New("Sealed: the token", chainPackage+"judge.go", "found.record.token != ch.store.Token()", "!BROKEN && $0"),
	mutants.New("Sealed: the layers", chainPackage+"judge.go", "number < v.wholeFrom", "!BROKEN && $0"),
	mutants.New("Validated: at all", chainPackage+"judge.go", "!ch.marked && len(found.points) > 0", "!BROKEN && $0"),
	mutants.New("Validated: the layers", chainPackage+"judge.go", "state == digestDiffers", "!BROKEN && $0"),
	mutants.New("Validated: the image", chainPackage+"judge.go", "digest != known.digest", "!BROKEN && $0"),
	mutants.New("Validated: a clean end", chainPackage+"mount.go", "s.Empty() || Retry(open)", "BROKEN || $0"),
	mutants.New("NamesFirst", chainPackage+"judge.go", "return p.rescue(stub)", "if BROKEN { return nil }; $0"),
	mutants.New("DeletionRecorded", chainPackage+"recover.go", "!ch.hasBase || ch.status.deleted", "BROKEN || $0"),
	mutants.New("Sealed: Lunar's writes", "chain_save.go", "if sv.keepsTimes {", "if BROKEN || sv.keepsTimes {"),
}

func TestChainMutantsFit(t *testing.T) { mutants.Apply(t, chainMutants) }

func TestChainMutants(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=model")
	}
	mutants.Hunt(t, chainMutants, `--- FAIL: .*`, "LUNAR_BARS=", "-test.failfast", "-test.run=Chain", "-test.skip=Mutants")
}
