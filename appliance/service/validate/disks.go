package validate

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/node/networks"
	"lunar/datapath/filesystem"
)

// stateDiskFacts describes the speed of the disk that holds a node's database.
type stateDiskFacts struct {
	Sync  time.Duration `json:"sync"` // duration of the slowest synced write
	Lease time.Duration `json:"lease"`
	Err   string        `json:"err,omitempty"`
}

// measureStateDisk stops at whichever of these limits comes first.
const (
	syncRounds = 10
	syncLimit  = time.Second
)

// measureStateDisk appends to a file in dir and syncs it, as the database does with its log.
func measureStateDisk(dir string, lease time.Duration) *stateDiskFacts {
	out := &stateDiskFacts{Lease: lease}
	f, err := os.CreateTemp(dir, "validate")
	if err == nil {
		defer func() { _ = f.Close() }()
		err = os.Remove(f.Name())
	}
	for i, first := 0, time.Now(); err == nil && i < syncRounds && time.Since(first) < syncLimit; i++ {
		began := time.Now()
		_, err = f.Write(make([]byte, 4096))
		err = errors.Join(err, f.Sync())
		out.Sync = max(out.Sync, time.Since(began))
	}
	if err != nil {
		out.Err = err.Error()
	}
	return out
}

// syncsPerLease is how many synced writes must fit into one lease. Each renewal needs such a write.
const syncsPerLease = 8

func (ck *clusterChecker) stateDisks() {
	var bad []api.Check
	var worst time.Duration
	for _, name := range slices.Sorted(maps.Keys(ck.facts)) {
		switch d := ck.facts[name].StateDisk; {
		case d == nil:
		case d.Err != "":
			bad = append(bad, failure("free some space there, or replace the disk",
				"%s cannot write to its state directory: %s", name, d.Err))
		case d.Sync > d.Lease/syncsPerLease && len(ck.members) > 1:
			bad = append(bad, warning("put state_dir on a faster or idle disk, or raise [cluster] lease on every node",
				"a synced write to the state directory of %s took %v: with a lease of %v I/O may stop",
				name, networks.RoundDuration(d.Sync), d.Lease))
		default:
			worst = max(worst, d.Sync)
		}
	}
	ck.add("state-disks", fmt.Sprintf("a synced write to a state directory took %v at most",
		max(networks.RoundDuration(worst), time.Millisecond)), bad)
}

// longOutage is the longest that a lost connection may block I/O without drawing a warning.
const longOutage = 30 * time.Second

// outageFindings warns of a transport that blocks I/O for long when its connection is lost.
func (v *volumeFacts) outageFindings(node, volume string) []api.Check {
	if v.Outage <= longOutage {
		return nil
	}
	return []api.Check{warning(v.LateAdvice+" there",
		"%s on %s queues I/O to %s for %s when its connection is lost: the node may be fenced meanwhile, with all "+
			"its volumes",
		v.Device, node, volume, stallText(v.Outage))}
}

// xfsFeatures finds nodes whose kernel is too old to mount a volume.
func (ck *clusterChecker) xfsFeatures() {
	var bad []api.Check
	ck.eachVolume(func(id, name string) {
		var features uint32
		for _, node := range ck.storageNodes() {
			features |= ck.facts[node].Volumes[id].XFSFeatures
		}
		for _, node := range ck.mayCoordinate(id) {
			kernel := ck.facts[node].Kernel
			switch missing, certain := filesystem.MissingXFSFeatures(features, kernel); {
			case len(missing) > 0:
				bad = append(bad, failure(
					"upgrade its kernel, or move the images to a volume created by `volume add --format xfs`",
					"%s runs Linux %s and cannot take %s over, whose XFS has %s", node, kernel, name, strings.Join(missing, ", ")))
			case !certain && features != 0:
				bad = append(bad, warning("upgrade Lunar, or try it with `lunarctl volume move`",
					"it is not known whether the kernel of %s has the XFS features of %s (%#x)", node, name, features))
			}
		}
	})
	ck.add("xfs-features", "no volume has an XFS feature that a node's kernel lacks", bad)
}
