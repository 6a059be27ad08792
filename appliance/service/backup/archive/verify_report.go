package archive

import (
	"context"
	"errors"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// report adds a folder to the result. Failures count as damage, and are marked, only if the passes have settled.
func (v *pointVerifier) report(ctx context.Context, c *Catalog, settled bool, out *Verification) {
	sum := api.VerifiedVolume{Volume: c.Volume, Folder: c.folder, Points: len(c.Points),
		Newest: c.Points[len(c.Points)-1].Taken}
	var found []string
	faultOf := map[string]*api.BackupFault{} // by file: its own, or the worst of those that it depends on
	_, order := c.references()
	for _, name := range order {
		record, f, file := c.Files[name], v.files[c.pathOf(name)], c.pathOf(name)+c.suffix
		sum.Files, sum.Stored = sum.Files+1, sum.Stored+record.Length
		var own *api.BackupFault
		switch {
		case f != nil && f.err != nil && (!settled || !record.Damaged):
			own = &api.BackupFault{File: file, Reason: messageOf(f.err),
				Damaged: settled && errors.Is(f.err, qcow2.ErrDamaged)}
			if record.Damaged = own.Damaged; own.Damaged {
				found = append(found, name)
			}
		case record.Damaged:
			own = &api.BackupFault{File: file, Reason: earlierDamage(name, f), Damaged: true}
		case f != nil && f.read:
			sum.FilesRead, sum.Read = sum.FilesRead+1, sum.Read+record.Length
		}
		if faultOf[name] = faultOf[record.Backing]; own != nil && (own.Damaged || faultOf[name] == nil) {
			faultOf[name] = own
		}
	}
	out.Volumes, out.Faults = append(out.Volumes, sum), append(out.Faults, c.faultsOfCopies(faultOf)...)
	if settled {
		reader := Copy{catalog: c}
		out.Folders = append(out.Folders, VerifiedFolder{c, reader.VolumeID(), v.mark(ctx, c, found)})
	}
}

// earlierDamage returns the reason for the fault of a file that is marked as damaged. f may be nil.
func earlierDamage(name string, f *fileVerdict) string {
	text := name + " was found damaged earlier"
	switch {
	case f == nil || !f.marked:
		return text + "; a verification with --read checks it again"
	case f.err != nil:
		return text + "; now: " + messageOf(f.err)
	}
	return text + "; it is intact, but " + errStillFlagged.Error()
}

// faultsOfCopies returns a fault for each image and each file at fault, with the points that it affects.
func (c *Catalog) faultsOfCopies(faultOf map[string]*api.BackupFault) (faults []api.BackupFault) {
	index := map[[2]string]int{}
	for _, p := range c.Points {
		for _, im := range p.Images {
			cause := faultOf[im.File]
			if cause == nil {
				continue
			}
			key := [2]string{im.Path, cause.File}
			if _, known := index[key]; !known {
				index[key], faults = len(faults), append(faults, *cause)
			}
			f := &faults[index[key]]
			f.Image, f.Points = c.Volume+"/"+im.Path, append(f.Points, p.Name)
		}
	}
	return faults
}

// mark leaves the marks that a restore would, and returns the files that got none. A file that the
// listing shows to be missing or cut short needs none.
func (v *pointVerifier) mark(ctx context.Context, c *Catalog, damaged []string) (unmarked []string) {
	for _, name := range slices.Backward(damaged) {
		if c.present(name) && (len(unmarked) >= maxFailedReads || c.putMark(ctx, v.store, name) != nil) {
			unmarked = append(unmarked, name)
		}
	}
	return unmarked
}

// DescribePoints returns the points that are written, in the API's form.
func (c *Catalog) DescribePoints() (all []api.BackupPoint) {
	dead := c.deadFiles()
	for _, p := range c.Points {
		if !p.Pending {
			all = append(all, c.describe(p, dead))
		}
	}
	return all
}

// Points returns the points of the copy's volume, with the damage that is known now.
func (c *Copy) Points() []api.BackupPoint { return c.catalog.DescribePoints() }

// MarkOf returns the entry that marks a file as damaged.
func MarkOf(file destination.Entry) destination.Entry {
	return destination.Entry{Name: file.Name + markSuffix}
}
