package mirror

import (
	"slices"
	"testing"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/datapath/coordinator"
	"lunar/datapath/gate/machine"
	"lunar/datapath/layout"
)

func TestOneImageDoesNotHideTheDamageOfAnother(t *testing.T) {
	var list []records.MirrorDamage
	add := func(kind api.DamageKind, image string, block int64) {
		list = addDamage(list, kind, coordinator.Use{
			User: coordinator.User{Image: image}, Device: layout.Range{Len: blockSize}, Offset: block * blockSize,
		})
	}
	add(api.DamageRepaired, "web", 1)
	add(api.DamageDifferent, "web", 0)
	add(api.DamageDifferent, "web", 1)
	for i := range int64(2 * maxDamage) {
		add(api.DamageDifferent, "web", 10+2*i)
	}
	add(api.DamageDifferent, "db", 0)
	want := []records.MirrorDamage{
		{Kind: "repaired", Image: "web", Offset: blockSize, Length: blockSize},
		{Kind: "different", Image: "web", Length: 2 * blockSize},
		{Kind: "different", Image: "db", Length: blockSize},
	}
	if len(list) != 1+maxDamage || !slices.Equal(list[:3], want) {
		t.Errorf("the list has %d ranges: %+v", len(list), list)
	}
}

func TestDataIsUnreadableOnlyIfNoSourceHasIt(t *testing.T) {
	logged := copyState{inSync: true, badBlocks: layout.Span(0, 2*blockSize)}
	failing := copyState{inSync: true}
	failing.Unreadable = []machine.Extent{{Offset: blockSize, Length: 2 * blockSize}}
	copies := copyStates{size: 1 << 20, all: []copyState{logged, failing, {inSync: false}}}
	if got := copies.unreadable(); !slices.Equal(got, layout.Span(blockSize, 2*blockSize)) {
		t.Errorf("with two sources: %v", got)
	}
	copies.all[2].inSync = true
	if got := copies.unreadable(); len(got) > 0 {
		t.Errorf("with an intact source: %v", got)
	}
}
