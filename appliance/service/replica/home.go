package replica

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/service/replica/roles"
)

// A copy of a primary's state and disk has the primary's key and term, so the standby cannot tell the two apart.
// The copy can: the record says on which LUN and machines the primary has been.

// loopFilePrefix begins the WWID of a loop device.
const loopFilePrefix = "file."

// ThisMachine returns the identities of the machine on which the node runs.
func ThisMachine() records.ReplicaMachine {
	return records.ReplicaMachine{
		Firmware: digestOfID("/sys/class/dmi/id/product_uuid"), System: digestOfID("/etc/machine-id"),
	}
}

// digestOfID returns "" for a file that is empty or cannot be read.
func digestOfID(file string) string {
	id, err := os.ReadFile(file)
	if err != nil || strings.TrimSpace(string(id)) == "" {
		return ""
	}
	sum := sha256.Sum256(append([]byte("lunar replica "), id...))
	return hex.EncodeToString(sum[:8])
}

// otherMachine goes by the firmware's UUID if both have one, since a clone of a virtual machine gets a new one.
func otherMachine(was, is records.ReplicaMachine) bool {
	if was.Firmware != "" && is.Firmware != "" {
		return was.Firmware != is.Firmware
	}
	return differ(was.System, is.System)
}

// placedRecord is engineRecord with Displaced.
func (svc *Service) placedRecord(r *records.Replica) *roles.Record {
	record := engineRecord(r)
	if r.Adopted { // in any role, because the next survey may find that it is a primary
		record.Displaced = "the replica was adopted from its volume"
	}
	if r.Role != string(api.ReplicaPrimary) {
		return record
	}
	was, is := r.Home.Machines[svc.deps.Number()], svc.machine(r)
	switch {
	case differ(r.Home.WWID, svc.wwidOf(r)) || differ(was.File, is.File):
		record.Displaced = fmt.Sprintf("volume %s is on a different LUN than before", svc.volumeName(r))
	case otherMachine(was, svc.deps.Machine):
		record.Displaced = fmt.Sprintf("node %s runs on a different machine than before", svc.deps.Node)
	}
	return record
}

// differ reports whether two identities are both known, and are not the same.
func differ(was, is string) bool { return was != "" && is != "" && was != is }

// machine describes this node. What it cannot read now, it takes from the record.
func (svc *Service) machine(r *records.Replica) records.ReplicaMachine {
	m := r.Home.Machines[svc.deps.Number()]
	m.System = cmp.Or(svc.deps.Machine.System, m.System)
	m.Firmware = cmp.Or(svc.deps.Machine.Firmware, m.Firmware)
	if v := svc.deps.Volumes.ByID(r.VolumeID); v != nil {
		att, release := v.TryBorrow()
		defer release()
		if att != nil && strings.HasPrefix(att.Device.WWID, loopFilePrefix) {
			m.File = att.Device.WWID
		}
	}
	return m
}

// wwidOf returns "" while this node does not know the replica's volume.
func (svc *Service) wwidOf(r *records.Replica) string {
	if v := svc.deps.Volumes.ByID(r.VolumeID); v != nil {
		return v.Record().WWID
	}
	return ""
}

// lacksHome reports whether a primary's record has yet to name its LUN or this node's machine: after a failover,
// a confirmation or a join, or if an older release has made it.
func (svc *Service) lacksHome(r *records.Replica) bool {
	if r.Role != string(api.ReplicaPrimary) || svc.wwidOf(r) == "" || svc.placedRecord(r).Displaced != "" {
		return false
	}
	return r.Home.WWID == "" || r.Home.Machines[svc.deps.Number()] != svc.machine(r)
}

// recordHome completes the Home of a primary that is not displaced, and drops the nodes that have left.
func (svc *Service) recordHome(r *records.Replica) {
	if !svc.lacksHome(r) {
		return
	}
	others := svc.deps.Peers.All()
	machines := map[uint16]records.ReplicaMachine{}
	maps.Copy(machines, r.Home.Machines)
	maps.DeleteFunc(machines, func(number uint16, _ records.ReplicaMachine) bool {
		return !slices.ContainsFunc(others, func(m records.Member) bool { return m.Number == number })
	})
	machines[svc.deps.Number()] = svc.machine(r)
	r.Home = records.ReplicaHome{WWID: svc.wwidOf(r), Machines: machines}
}

// recordHomes is recordHome for stored replicas. What fails is made up for when they are read again.
func (svc *Service) recordHomes(ctx context.Context, all []records.Replica) {
	for i := range all {
		if !svc.lacksHome(&all[i]) {
			continue
		}
		_, err := svc.deps.Store.Update(ctx, all[i].ID, func(r *records.Replica) error {
			svc.recordHome(r)
			return nil
		})
		if err != nil {
			svc.deps.Log.Debug("a replica's LUN and machine are not stored yet", "replica", all[i].Name, "error", err)
			return
		}
	}
}

// confirm stores an administrator's word that this site is the only primary.
func (svc *Service) confirm(r *records.Replica) error {
	if !engineRecord(r).InCharge() {
		return api.Errorf(api.Invalid, "replica %s is %s here, and only a primary can be confirmed", r.Name, r.Role).
			WithHint("see `lunarctl replica show %s`", r.Name)
	}
	r.Confirmations++
	r.Adopted = false
	r.Home = records.ReplicaHome{}
	svc.recordHome(r)
	r.Bell++
	r.Problem, r.ProblemCode = "", ""
	return nil
}
