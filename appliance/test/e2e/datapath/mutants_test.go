package datapath

import (
	"os"
	"testing"

	"lunar/internal/mutants"
)

const (
	inVolume      = "../../../../datapath/volume/"
	inCoordinator = "../../../../datapath/coordinator/"
	unlessBroken  = "if !BROKEN { $0 }"
)

var readCacheMutants = []mutants.Mutant{
	mutants.New("own overwrites", inVolume+"request.go", "p.local == nil || p.op.Code", "BROKEN || $0"),
	mutants.New("exclusive changes", inCoordinator+"range_locks.go", "rl.im.cached.begin(op)", unlessBroken),
	mutants.New("redirected writes remove first", inCoordinator+"stalls.go",
		"sw.im.cached.scope.BeginChange(r)\n}\n\n// end is called once the write can have no further effect. "+
			"The caller holds mu.\nfunc (sw *sharedWrites) end(p *protocol.PendingIO) {",
		"if !BROKEN { sw.im.cached.scope.BeginChange(r) }\n}\nfunc (sw *sharedWrites) end(p *protocol.PendingIO) {\n"+
			"if BROKEN { sw.im.cached.scope.BeginChange(p.Range) }"),
	mutants.New("remote grants", inCoordinator+"demand.go", "rg.im.cached.beforeRemoteGrant(g.Extents)", unlessBroken),
	mutants.New("mirrors", inCoordinator+"demand.go", "rg.im.c.opts.SoleWriter", "!BROKEN && $0"),
	mutants.New("first writes", inCoordinator+"write.go", "im.table.Delegated(protocol.Regions(r))", "!BROKEN && $0"),
	mutants.New("the barrier", inCoordinator+"cached_blocks.go", "l.im.c.term.BarrierPassed()", "(BROKEN || $0)"),
	mutants.New("the term", inVolume+"read_cache.go", "!view.file.caching.MayCache()", "!BROKEN && $0"),
	mutants.New("the lease", inVolume+"read_cache.go", "im.v.opts.LeaseHolds()", "(BROKEN || $0)"),
	mutants.New("redirection", inVolume+"read_cache.go", "view.Redirected", "!BROKEN && $0"),
	mutants.New("pauses", inVolume+"read_cache.go", "view.Waits(r)", "!BROKEN && $0"),
	mutants.New("DPO", inVolume+"read_cache.go", "if read.retain {", "if BROKEN || read.retain {"),
	mutants.New("freed addresses", inVolume+"delegations.go", "r.Len < readcache.MaxRemoval", "!BROKEN && $0"),
	mutants.New("futile requests", inVolume+"delegations.go", "answer.Futile &&", "!BROKEN && $0"),
}

func TestMutantsFit(t *testing.T) { mutants.Apply(t, readCacheMutants) }

func TestMutantsOfReadCache(t *testing.T) {
	if os.Getenv("LUNAR_LONG") == "" {
		t.Skip("it builds a program: make suite NAME=model")
	}
	mutants.Hunt(t, readCacheMutants, `--- FAIL: .*`, "LUNAR_BARS=", "-test.run=^TestReadCache", "-test.failfast")
}
