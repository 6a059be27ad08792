package export

import (
	"bytes"
	"encoding/hex"
	"strings"
	"sync"

	"lunar/iscsi"
	"lunar/iscsi/scsi"
)

// unitDirectory records which targets export each unit, and their access policies. EXTENDED COPY
// uses it, on the lanes, to find the units of other targets.
type unitDirectory struct {
	mu       sync.RWMutex // guards what follows; held only briefly
	units    map[string]*directoryEntry
	policies map[string]*iscsi.Policy // by target
}

// directoryEntry is an exported unit.
type directoryEntry struct {
	lu      *scsi.LogicalUnit
	targets map[string]int // number of LUNs that map it, by target
}

func newUnitDirectory() *unitDirectory {
	return &unitDirectory{units: map[string]*directoryEntry{}, policies: map[string]*iscsi.Policy{}}
}

// add records that a LUN of a target maps a unit. naa is in hex.
func (d *unitDirectory) add(target, naa string, lu *scsi.LogicalUnit) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.units[naa]
	if e == nil {
		e = &directoryEntry{lu: lu, targets: map[string]int{}}
		d.units[naa] = e
	}
	e.targets[target]++
}

// remove undoes one add.
func (d *unitDirectory) remove(target, naa string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	e := d.units[naa]
	if e == nil {
		return
	}
	if e.targets[target]--; e.targets[target] <= 0 {
		delete(e.targets, target)
	}
	if len(e.targets) == 0 {
		delete(d.units, naa)
	}
}

// setPolicy sets a target's access policy, or removes it if p is nil. A target without a policy
// gives access to no unit.
func (d *unitDirectory) setPolicy(target string, p *iscsi.Policy) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.policies[target] = p; p == nil {
		delete(d.policies, target)
	}
}

// viewFrom returns the resolver for initiators that are logged in to a target.
func (d *unitDirectory) viewFrom(target string) scsi.UnitResolver { return &directoryView{d, target} }

type directoryView struct {
	directory *unitDirectory
	target    string
}

// UnitByNAA implements scsi.UnitResolver. It returns the unit only if one of its targets admits the
// initiator, and requires no CHAP credentials other than those that it logged in with.
func (v *directoryView) UnitByNAA(initiatorPort string, naa []byte) *scsi.LogicalUnit {
	initiator, _, _ := strings.Cut(initiatorPort, ",i,")
	d := v.directory
	d.mu.RLock()
	defer d.mu.RUnlock()
	e := d.units[hex.EncodeToString(naa)]
	if e == nil {
		return nil
	}
	for target := range e.targets {
		if p := d.policies[target]; p != nil && p.Allows(initiator) && satisfiesCHAP(d.policies[v.target], p) {
			return e.lu
		}
	}
	return nil
}

// satisfiesCHAP reports whether a login under one policy has proved the CHAP credentials that the
// other requires.
func satisfiesCHAP(login, required *iscsi.Policy) bool {
	switch {
	case required.CHAP == nil:
		return true
	case login == nil || login.CHAP == nil:
		return false
	}
	return login.CHAP.User == required.CHAP.User && bytes.Equal(login.CHAP.Secret, required.CHAP.Secret)
}
