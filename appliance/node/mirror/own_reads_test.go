package mirror

import (
	"testing"

	"lunar/datapath/gate"
	"lunar/datapath/gate/machine"
	"lunar/datapath/md"
)

func TestOnlyASoundCopyIsReadBesideMD(t *testing.T) {
	for name, spoil := range map[string]func(*gate.Status, []md.Member){
		"":             func(*gate.Status, []md.Member) {},
		"no gate":      func(g *gate.Status, _ []md.Member) { *g = gate.Status{} },
		"dropping":     func(g *gate.Status, _ []md.Member) { g.State = machine.Dropping },
		"not covered":  func(g *gate.Status, _ []md.Member) { g.Covered = false },
		"recovering":   func(_ *gate.Status, m []md.Member) { m[0].State = md.Behind },
		"failed by md": func(_ *gate.Status, m []md.Member) { m[0].State = md.Failed },
		"bad blocks":   func(_ *gate.Status, m []md.Member) { m[0].BadBlocks = make([]md.Range, 1) },
	} {
		own := gate.Status{Leg: "/dev/nbd1000", Status: machine.Status{State: machine.Working, Covered: true}}
		members := []md.Member{{Path: own.Leg, State: md.InSync}, {Path: "/dev/nbd1001", State: md.InSync}}
		spoil(&own, members)
		if got := isReadable(own, md.Status{Members: members}); got != (name == "") {
			t.Errorf("%q: readable is %v", name, got)
		}
	}
}
