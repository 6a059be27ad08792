package archive

import (
	"context"
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"

	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// A file counts as damaged if it has a mark beside it, or if a writer has flagged it in the catalog. A reader that
// finds such a file intact deletes the mark. It cannot write the catalog, so it overrides the flag with a
// clearance: a file FILE.intact-GENERATION, which the next writer takes into the catalog.
//
// A clearance applies to one generation of the catalog only. Otherwise it would also hide the damage that a writer
// finds later, and flags in a later generation. TestClearanceDoesNotHideLaterDamage shows that.
var clearanceName = regexp.MustCompile(`^(.+\.qcow2)\.intact-(\d{10})$`)

func clearanceOf(file string, generation int64) string {
	return fmt.Sprintf("%s.intact-%010d", file, generation)
}

// applyClearances is called once, for a catalog that was just read. It notes which files the catalog flags, and
// removes the flags that have a clearance.
func (c *Catalog) applyClearances(entries []destination.Entry, generation int64) {
	c.generation, c.flagged = generation, map[string]bool{}
	unverified := map[string]string{} // the flagged files, by the paths of their clearances
	for name, f := range c.Files {
		if f.Damaged {
			c.flagged[name] = true
			unverified[c.pathOf(clearanceOf(name, generation))] = name
		}
	}
	for _, e := range entries {
		if name, ok := unverified[e.Name]; ok && !e.Partial() {
			c.Files[name].Damaged = false
			delete(c.flagged, name)
		}
	}
}

// isStaleClearance reports whether an entry is a clearance that the stored catalog no longer needs.
func (w *Writer) isStaleClearance(e destination.Entry) bool {
	m := clearanceName.FindStringSubmatch(path.Base(e.Name))
	if len(m) == 0 || !imageName.MatchString(m[1]) {
		return false
	}
	number, _ := strconv.ParseInt(m[2], 10, 64) // ten digits
	return w.Files[m[1]] == nil || number < generation(destination.Entry{Name: w.current})
}

// errStillFlagged means that an intact file must go on counting as damaged.
var errStillFlagged = errors.New("a file that depends on it does not match the catalog")

// clearDamage records that a file which counts as damaged was read to its end, and is intact. After any error but
// errStillFlagged the file counts as intact in c, although the destination may still mark it.
func (c *Catalog) clearDamage(ctx context.Context, s destination.Store, name string) error {
	if err := c.countAsIntact(ctx, s, name); err != nil {
		return err
	}
	if err := c.deleteMarks(ctx, s, name); err != nil || !c.flagged[name] {
		return err
	}
	delete(c.flagged, name)
	return putNote(ctx, s, c.pathOf(clearanceOf(name, c.generation)), "This file was read again, and is intact.\n")
}

// countAsIntact is clearDamage without a change at the destination.
func (c *Catalog) countAsIntact(ctx context.Context, s destination.Store, name string) error {
	if c.flagged[name] && !c.upperFilesMatch(ctx, s, name) {
		return errStillFlagged
	}
	c.Files[name].Damaged = false
	return nil
}

// deleteMarks deletes the marks of damage beside an image's file or a setup.
func (c *Catalog) deleteMarks(ctx context.Context, s destination.Store, name string) error {
	marks := c.byName[name+markSuffix]
	if len(marks) == 0 {
		return nil
	}
	delete(c.byName, name+markSuffix)
	return s.Delete(ctx, marks)
}

// upperFilesMatch reports whether each file that the catalog places directly above a file names it in its header.
//
// An older release that has taken over a batch of merges keeps the flags of Catalog.Shielded. A file above such
// a flagged file may be merged already, and then needs the file below. Without the flag, the next prune would
// merge that lower file away. TestShieldedFileStaysFlagged shows the case.
func (c *Catalog) upperFilesMatch(ctx context.Context, s destination.Store, name string) bool {
	for upper, record := range c.Files {
		if record.Backing != name || len(c.byName[upper]) == 0 {
			continue
		}
		wasDamaged := record.Damaged
		f, err := c.openFile(ctx, s, upper)
		record.Damaged = wasDamaged // one failed read is no verdict
		if errors.Is(err, qcow2.ErrDamaged) {
			continue
		}
		if err != nil {
			return false
		}
		f.close()
		if f.Backing != name {
			return false
		}
	}
	return true
}

// Recheck reads those files of a copy that count as damaged, and clears the marks of the intact ones. It returns
// nil if the copy no longer counts as damaged, and otherwise the reason. It starts at the bottom of the chain, so
// that the earlier copies below a damaged file are cleared.
func (v *VolumePoint) Recheck(ctx context.Context, c *Copy) error {
	if !v.Damaged(c) {
		return nil
	}
	var chain []string
	for name := c.File; name != ""; name = v.catalog.Files[name].Backing {
		chain = append(chain, name)
	}
	for _, name := range slices.Backward(chain) {
		if !v.catalog.present(name) {
			return v.catalog.absence(name)
		}
		if v.catalog.Files[name].Damaged && v.failedRechecks[name] == nil {
			v.failedRechecks[name] = v.recheckFile(ctx, name)
		}
		if err := v.failedRechecks[name]; err != nil {
			return err
		}
	}
	return nil
}

// recheckFile reads a file that counts as damaged. It returns nil if the file no longer does.
func (v *VolumePoint) recheckFile(ctx context.Context, name string) error {
	if err := v.catalog.checkFile(ctx, v.store, name); err != nil {
		return err
	}
	takeBack := v.catalog.clearDamage
	if v.KeepMarks {
		takeBack = v.catalog.countAsIntact
	}
	// A destination that is read-only keeps its marks, which must not prevent the restore.
	if err := takeBack(ctx, v.store, name); errors.Is(err, errStillFlagged) {
		return fmt.Errorf("%s is intact, but %w", name, err)
	}
	v.dead = v.catalog.deadFiles()
	return nil
}

// clearIntact clears the marks of a folder's files and setups that the verification has found intact.
func (v *pointVerifier) clearIntact(ctx context.Context, c *Catalog) (warnings []string) {
	var cleared []string
	var failure error
	note := func(name string, err error) {
		if errors.Is(err, errStillFlagged) {
			return
		}
		cleared = append(cleared, name)
		if failure == nil {
			failure = err
		}
	}
	_, order := c.references()
	for _, name := range order {
		f := v.files[c.pathOf(name)]
		if c.Files[name].Damaged && f != nil && f.marked && f.read && f.err == nil {
			note(name, c.clearDamage(ctx, v.store, name))
		}
	}
	for _, name := range v.intactSetups(ctx, c) {
		note(name, c.deleteMarks(ctx, v.store, name))
	}
	if len(cleared) == 0 {
		return nil
	}
	if failure == nil {
		failure = c.checkUnmarked(ctx, v.store, cleared)
	}
	outcome := "their marks are removed"
	if failure != nil {
		outcome = "`backup points` may still show them as damaged, since their marks cannot be removed: " +
			messageOf(failure)
	}
	return []string{fmt.Sprintf("in folder %s, %d of the files that were marked as damaged proved intact; %s",
		c.folder, len(cleared), outcome)}
}

// intactSetups reads the setups that are marked as damaged, if any data is read, and returns the intact ones.
func (v *pointVerifier) intactSetups(ctx context.Context, c *Catalog) (names []string) {
	unread := 0
	for _, p := range c.Points {
		name := setupFileOf(p.Name)
		if v.ReadPercent == 0 || len(c.byName[name+markSuffix]) == 0 || unread >= maxFailedReads {
			continue
		}
		if _, err := c.readSetup(ctx, v.store, p); err == nil {
			names = append(names, name)
		} else if destination.Inconclusive(err) {
			unread++
		}
	}
	return names
}

// checkUnmarked fails if the destination still lists a mark of the files. Some ignore a deletion silently.
func (c *Catalog) checkUnmarked(ctx context.Context, s destination.Store, names []string) error {
	entries, err := s.List(ctx)
	if err != nil {
		return err
	}
	marks := map[string]bool{}
	for _, name := range names {
		marks[c.pathOf(name+markSuffix)] = true
	}
	isOther := func(e destination.Entry) bool { return !marks[e.Name] || e.Partial() }
	return stillThere(slices.DeleteFunc(entries, isOther))
}
