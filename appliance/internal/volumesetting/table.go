package volumesetting

import (
	"cmp"
	"fmt"
	"slices"

	"lunar/appliance/api"
	"lunar/datapath/protocol"
)

// Stored has the settings that a volume keeps through an eject, a backup and a restore. A zero value means the default.
type Stored struct {
	AutoGrow       bool   `json:"autoGrow,omitempty"`       // it grows with its LUN
	AllocationUnit int64  `json:"allocationUnit,omitempty"` // bytes
	SnapshotFormat string `json:"snapshotFormat,omitempty"` // of new snapshots; use records.Volume.NewSnapshotFormat
	DefragmentRate int64  `json:"defragmentRate,omitempty"` // bytes per second, or defragmentOff
	NoReadCache    bool   `json:"noReadCache,omitempty"`    // no node caches its blocks
}

// All lists the settings in the order in which they are shown.
var All = []Setting{
	define(Setting{
		Name: "snapshot-format", Field: "SnapshotFormat", StoredIn: "SnapshotFormat",
		EventKind: "volume.snapshot-format", Title: "Snapshot format", Phrase: "new snapshots have the format",
		Example: "reflink",
		Help:    "format of new snapshots: copy-before-write (default) or reflink",
		Hint: "Applies to new snapshots. With copy-before-write, the default, images do not fragment. " +
			"With reflink, each snapshot is a plain file",
		line: snapshotFormatLine,
	}, rules[api.SnapshotFormat]{
		syntax: oneOf(api.FormatCopyBeforeWrite, api.FormatReflink),
		check:  checkSnapshotFormat,
		load:   func(r Record) api.SnapshotFormat { return api.SnapshotFormat(r.NewSnapshotFormat) },
		store: func(r Record, format api.SnapshotFormat) {
			r.SnapshotFormat = string(format)
			*r.HasChains = *r.HasChains || format == api.FormatCopyBeforeWrite
		},
		event: func(volume string, format api.SnapshotFormat) string {
			return fmt.Sprintf("new snapshots of volume %s have the format %s", volume, format)
		},
	}),

	define(Setting{
		Name: "auto-grow", Field: "AutoGrow", StoredIn: "AutoGrow", EventKind: "volume.auto-grow",
		Title: "Auto-grow", Phrase: "automatic growth is", Example: "on",
		Help: "on: grow automatically whenever the LUN grows",
		Hint: "The volume grows when its disk is enlarged",
	}, rules[bool]{
		syntax: onOff,
		load:   func(r Record) bool { return r.AutoGrow },
		store:  func(r Record, on bool) { r.AutoGrow = on },
		event:  switchEvent("grows with its LUN", "grows only on request"),
	}),

	define(Setting{
		Name: "allocation-unit", Field: "AllocationUnit", StoredIn: "AllocationUnit",
		EventKind: "volume.allocation-unit", Title: "Allocation unit", Phrase: "the allocation unit is",
		Example: "16KiB",
		Help:    "how much a first write copies or allocates: 4KiB to 1MiB; initially 64KiB",
		Hint: "How much a first write copies or allocates. " +
			"A smaller unit shrinks snapshots, but images slow down as they age",
	}, rules[int64]{
		syntax: size(powersOfTwo(protocol.MinAllocationUnit, protocol.MaxAllocationUnit)...),
		check:  checkAllocationUnit,
		load:   func(r Record) int64 { return cmp.Or(r.AllocationUnit, protocol.DefaultAllocationUnit) },
		store: func(r Record, unit int64) {
			r.AllocationUnit = unit
			if unit == protocol.DefaultAllocationUnit {
				r.AllocationUnit = 0
			}
		},
		event: func(volume string, unit int64) string {
			return fmt.Sprintf("volume %s has an allocation unit of %s", volume, api.FormatSize(unit))
		},
	}),

	define(Setting{
		Name: "auto-defragment", Field: "AutoDefragment", StoredIn: "DefragmentRate",
		EventKind: "volume.auto-defragment", Title: "Auto-defragment", Phrase: "automatic defragmentation is",
		Example: "50MiB",
		Help:    "defragment images in the background: on, off, or maximum bytes per second; initially on, with 16MiB",
		Hint: "Fragmented images are rewritten in the background. " +
			"Turn this off if the array keeps its own snapshots, replicates or deduplicates",
		line: defragmentLine,
	}, rules[api.AutoDefragment]{
		syntax: onOffOrRate,
		check:  checkDefragment,
		load:   func(r Record) api.AutoDefragment { return r.AutoDefragment() },
		store: func(r Record, d api.AutoDefragment) {
			r.DefragmentRate = d.Bandwidth
			if !d.On {
				r.DefragmentRate = defragmentOff
			}
		},
		event: func(volume string, d api.AutoDefragment) string {
			return fmt.Sprintf("automatic defragmentation of volume %s is %s", volume, d.Text())
		},
	}),

	define(Setting{
		Name: "read-cache", Field: "ReadCache", StoredIn: "NoReadCache", Feature: api.FeatureVolumeSettings,
		EventKind: "volume.read-cache", Title: "Read cache", Phrase: "the read cache is", Example: "off",
		Help: "on: the nodes keep blocks that hosts read repeatedly in memory; initially on",
		Hint: "The nodes keep blocks that hosts read repeatedly in memory. Turn this off to measure the disk",
		line: readCacheLine,
	}, rules[bool]{
		syntax: onOff,
		load:   func(r Record) bool { return !r.NoReadCache },
		store:  func(r Record, on bool) { r.NoReadCache = !on },
		event:  switchEvent("uses the read cache", "does not use the read cache"),
	}),

	// This setting depends on the disk and the cluster, so the volume does not keep it, and package volumeops checks it
	// against the nodes.
	define(Setting{
		Name: "allow-unfenced", Field: "AllowUnfenced", EventKind: "volume.fencing",
		Phrase: "allow-unfenced is", Example: "on", Help: "on: " + AllowUnfencedHelp,
	}, rules[bool]{
		syntax: onOff,
		load:   func(r Record) bool { return *r.AllowUnfenced },
		store:  func(r Record, on bool) { *r.AllowUnfenced = on },
		event:  switchEvent("may be fenced by lease", "needs reservations or a fence agent"),
	}),
}

// AllowUnfencedHelp describes the flag --allow-unfenced.
const AllowUnfencedHelp = "share a device without reservations: the cluster then only waits for a failed node " +
	"instead of fencing it"

// switchEvent takes the ends of the two sentences that begin with "volume NAME".
func switchEvent(ifOn, ifOff string) func(string, bool) string {
	return func(volume string, on bool) string {
		if on {
			return "volume " + volume + " " + ifOn
		}
		return "volume " + volume + " " + ifOff
	}
}

func checkSnapshotFormat(r Record, format api.SnapshotFormat) error {
	err := format.Check()
	if r.NewSnapshotFormat == "" && (err == nil || format == "") { // such a volume loads the empty format
		return api.Errorf(api.Invalid, "volume %s uses %s, which does not support snapshots", r.Name, r.FileSystem).
			WithHint("snapshots need a volume with XFS")
	}
	return err
}

func snapshotFormatLine(v *api.VolumeDetail, text string) string {
	if v.SnapshotFormat == api.FormatReflink && v.NeedsCopyBeforeWrite {
		return text + "; earlier snapshots may be copy-before-write"
	}
	return text
}

func checkAllocationUnit(_ Record, unit int64) error {
	if protocol.IsAllocationUnit(unit) {
		return nil
	}
	return api.Errorf(api.Invalid, "%d bytes is not a valid allocation unit", unit).
		WithHint("use a power of two from %s to %s",
			api.FormatSize(protocol.MinAllocationUnit), api.FormatSize(protocol.MaxAllocationUnit))
}

// defragmentOff is the DefragmentRate of a volume that is not defragmented in the background.
const defragmentOff = -1

// AutoDefragment returns the setting of background defragmentation, with the bandwidth that applies.
func (s Stored) AutoDefragment() api.AutoDefragment {
	if s.DefragmentRate == defragmentOff {
		return api.AutoDefragment{}
	}
	return api.AutoDefragment{On: true, Bandwidth: cmp.Or(s.DefragmentRate, api.DefaultDefragmentBandwidth)}
}

func checkDefragment(_ Record, d api.AutoDefragment) error {
	if err := api.CheckBandwidth(d.Bandwidth); err != nil {
		return err
	}
	if !d.On && d.Bandwidth != 0 {
		return api.Errorf(api.Invalid, "a bandwidth limit cannot be set when defragmentation is off").
			WithHint("turn it on, or omit the bandwidth")
	}
	return nil
}

func defragmentLine(v *api.VolumeDetail, text string) string {
	i := slices.IndexFunc(v.Nodes, func(n api.VolumeNode) bool { return n.Defragment != nil })
	if i < 0 || !v.AutoDefragment.On {
		return text
	}
	switch s := v.Nodes[i].Defragment; {
	case s.Image != "":
		return fmt.Sprintf("%s; at %s, %s of %s", text, s.Image, api.RoundSize(s.Done), api.RoundSize(s.Total))
	case s.Waiting != "":
		return text + "; waits: " + s.Waiting
	}
	return text + "; no image needs it"
}

// readCacheLine says which blocks the nodes cache. If no node caches any, it gives the reason of the coordinator.
func readCacheLine(v *api.VolumeDetail, text string) string {
	if !*v.ReadCache {
		return text
	}
	var reason string
	for i := range v.Nodes {
		switch n := &v.Nodes[i]; {
		case n.ReadCache == nil:
		case n.ReadCache.Blocks == api.CachesAll:
			return text + ", for all blocks"
		case n.ReadCache.Blocks == api.CachesShared:
			return text + ", for the blocks that clones share"
		case reason == "" || n.Node == v.Coordinator:
			reason = fmt.Sprintf(", but unused; on %s, %s", n.Node, n.ReadCache.Reason)
		}
	}
	return text + reason
}
