package volumeops

import (
	"uuid"

	"lunar/appliance/api"
	"lunar/appliance/cluster/records"
	"lunar/appliance/node/mirror/raid"
	"lunar/datapath/filesystem"
	"lunar/datapath/md"
)

// mirrorPlan says what becomes of two disks.
type mirrorPlan struct {
	uuid      string
	size      int64
	keep      []*nodeDisk // whose data stays
	overwrite []*nodeDisk // in this order
	notes     []string
}

// planMirror decides how two disks become a mirror, or refuses them.
func planMirror(a, b *nodeDisk, r *api.AddVolume) (mirrorPlan, error) {
	if err := checkPair(a, b); err != nil {
		return mirrorPlan{}, err
	}
	if r.Format != "" {
		return planNewMirror(a, b, r.Force)
	}
	if a.UUID == "" {
		a, b = b, a
	}
	switch {
	case a.UUID == "":
		return mirrorPlan{}, api.Errorf(api.Refused, "neither %s nor %s is a copy of a mirrored volume", b, a).
			WithHint("add `--format xfs` to create a volume; a plain volume cannot become a mirror, but its images " +
				"can be moved to one")
	case b.UUID == "" && b.FileSystem == a.UUID:
		return mirrorPlan{}, api.Errorf(api.Refused, "%s has this volume's file system too, and may be newer than %s, "+
			"but it has no usable metadata of a mirror: it may have been enlarged", b, a).
			WithForceHint("check both with `mount -o ro,norecovery`; to give up %s, erase it with `wipefs --all` and "+
				"repeat the command with --force", b)
	case b.UUID == "":
		return planOneCopy(a, b, r.Force)
	case a.UUID != b.UUID:
		return mirrorPlan{}, api.Errorf(api.Refused, "%s and %s are copies of different volumes", a, b)
	}
	return planTwoCopies(a, b, r.Force)
}

func planNewMirror(a, b *nodeDisk, force bool) (mirrorPlan, error) {
	size := md.DataSize(min(a.DiskSize, b.DiskSize))
	p := mirrorPlan{uuid: uuid.NewV4().String(), size: max(size, filesystem.MinVolume), overwrite: []*nodeDisk{a, b}}
	if size != md.DataSize(max(a.DiskSize, b.DiskSize)) {
		p.notes = []string{"the disks differ in size, so the volume has the size of the smaller disk"}
	}
	if err := checkOverwrite(a, p.size, force); err != nil {
		return p, err
	}
	return p, checkOverwrite(b, p.size, force)
}

// planOneCopy fills another disk from an ejected copy.
func planOneCopy(source, target *nodeDisk, force bool) (mirrorPlan, error) {
	p := mirrorPlan{uuid: source.UUID, size: source.Size, keep: []*nodeDisk{source}, overwrite: []*nodeDisk{target}}
	if !source.Complete {
		return p, api.Errorf(api.Refused, "%s is unusable, because its resync had not finished", source).
			WithHint("add the volume from its other copy, or restore its images from a backup")
	}
	return p, checkOverwrite(target, arraySize(p.size), force)
}

// arraySize rounds the size of a DRBD device up, as its conversion does.
func arraySize(size int64) int64 { return (size + 1<<20 - 1) &^ (1<<20 - 1) }

// planTwoCopies keeps two ejected copies. Their superblocks know nothing of a mount of a bare disk, so the file systems
// must look equal too, unless the user gives up the stale one.
func planTwoCopies(a, b *nodeDisk, force bool) (mirrorPlan, error) {
	p := mirrorPlan{uuid: a.UUID, size: max(a.Size, b.Size), keep: []*nodeDisk{a, b}}
	stale, decidable := findStale(a, b)
	if decidable && a.Head == b.Head {
		return p, nil
	}
	if !decidable && (!a.Complete || !b.Complete) { // the user must not be left to erase the only usable copy
		if !a.Complete {
			a, b = b, a
		}
		if !a.Complete {
			return planOneCopy(a, b, force)
		}
		return p, api.Errorf(api.Refused, "%s is unusable, because its resync had not finished", b).
			WithForceHint("to fill it from %s, erase it with `wipefs --all`, and repeat the command with --force", a)
	}
	const choose = "erase the copy that you do not want with `wipefs --all`, and repeat the command with --force"
	if !decidable {
		return p, api.Errorf(api.Refused, "it is unknown whether %s or %s has the latest writes: they were not stopped "+
			"together, and neither is known to be stale", a, b).WithForceHint(choose)
	}
	if stale == nil {
		return p, api.Errorf(api.Refused, "%s and %s differ: one of them has been mounted since the eject, or both "+
			"have gone on alone", a, b).WithForceHint(choose)
	}
	if !force {
		return p, api.Errorf(api.Refused, "%s and %s differ: %s was stale at the eject", a, b, stale).
			WithForceHint("--force overwrites the stale copy, including anything that was written to it since")
	}
	if stale == a {
		return planOneCopy(b, a, force)
	}
	return planOneCopy(a, b, force)
}

// findStale returns the copy that is known to lack writes of the other, or nil. decidable is false if the nodes could
// not find the current copies by the superblocks.
func findStale(a, b *nodeDisk) (stale *nodeDisk, decidable bool) {
	if a.DRBD != nil && b.DRBD != nil {
		if b.DRBD.IsAheadOf(*a.DRBD) {
			a, b = b, a
		}
		if !a.DRBD.IsAheadOf(*b.DRBD) {
			return nil, true
		}
		if b.Complete && b.DRBD.Base != 0 { // it has gone on alone too
			return nil, false
		}
		return b, true
	}
	if a.MD == nil || b.MD == nil {
		return nil, false
	}
	current, err := raid.FindCurrent(map[string]md.Superblock{a.node: *a.MD, b.node: *b.MD})
	switch {
	case err != nil || len(current) == 2:
		return nil, err == nil
	case current[0] == a.node:
		return b, true
	}
	return a, true
}

// record returns the record of the planned mirror, and the metadata for each disk that is to be overwritten. With two
// kept copies it names no current copy, so that the nodes compare the superblocks again once they hold the disks.
func (p *mirrorPlan) record(volumeID string) (m records.Mirror, metadata []md.Copy) {
	m.Size = p.size
	if len(p.keep) == 0 {
		m.Copies = []records.MirrorCopy{p.overwrite[0].newRecord(), p.overwrite[1].newRecord()}
		metadata = raid.Create(volumeID, &m, false)
		return m, metadata
	}
	if p.keep[0].MD != nil { // otherwise the nodes convert the copies
		m.Format = records.MirrorFormatMD
	}
	for _, d := range p.keep {
		m.Copies = append(m.Copies, d.record())
	}
	for _, d := range p.overwrite {
		c := d.newRecord()
		c.FullResync = true
		m.Copies = append(m.Copies, c)
		m.Current = []string{p.keep[0].node}
		spare := raid.SpareCopy(volumeID, &m, c)
		spare.Size = arraySize(spare.Size)
		metadata = append(metadata, spare)
	}
	return m, metadata
}
