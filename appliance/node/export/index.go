package export

import (
	"slices"

	"lunar/appliance/api"
	"lunar/iscsi/scsi"
)

// unitIndex holds the open units. Table.mu guards it.
type unitIndex struct {
	byKey    map[unitKey]*Unit
	byNAA    map[string][]*Unit
	keys     map[*scsi.LogicalUnit]unitKey
	onVolume map[string]int    // number of units, by volume ID; no entry is 0
	added    map[unitKey]*Unit // since the last update of the access states
}

func newUnitIndex() *unitIndex {
	return &unitIndex{
		byKey: map[unitKey]*Unit{}, byNAA: map[string][]*Unit{}, keys: map[*scsi.LogicalUnit]unitKey{},
		onVolume: map[string]int{}, added: map[unitKey]*Unit{},
	}
}

// put files a unit under key, in place of the unit's previous key and of the key's previous unit.
func (x *unitIndex) put(key unitKey, u *Unit) {
	x.remove(u)
	if previous := x.byKey[key]; previous != nil {
		x.remove(previous)
	}
	x.byKey[key] = u
	x.byNAA[u.naa] = append(x.byNAA[u.naa], u)
	x.keys[u.lu] = key
	x.onVolume[key.volumeID]++
	x.added[key] = u
}

// remove does nothing if the index does not have the unit.
func (x *unitIndex) remove(u *Unit) {
	key, found := x.keys[u.lu]
	if !found {
		return
	}
	delete(x.byKey, key)
	removeListed(x.byNAA, u.naa, u)
	delete(x.keys, u.lu)
	delete(x.added, key)
	x.onVolume[key.volumeID]--
	if x.onVolume[key.volumeID] == 0 {
		delete(x.onVolume, key.volumeID)
	}
}

// mappingIndex lists the LUNs of each image. Table.mu guards it.
type mappingIndex map[unitKey][]api.Mapping

func (x mappingIndex) add(t *exportedTarget, l *mappedLUN) {
	key := keyOf(l.record.Place())
	x[key] = append(x[key], api.Mapping{Target: t.name, LUN: l.record.Number})
}

func (x mappingIndex) remove(t *exportedTarget, l *mappedLUN) {
	removeListed(x, keyOf(l.record.Place()), api.Mapping{Target: t.name, LUN: l.record.Number})
}

// removeListed removes a value from the list of key, and the key with its last value.
func removeListed[K, V comparable](lists map[K][]V, key K, value V) {
	lists[key] = slices.DeleteFunc(lists[key], func(other V) bool { return other == value })
	if len(lists[key]) == 0 {
		delete(lists, key)
	}
}
