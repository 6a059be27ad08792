package archive

import (
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"lunar/appliance/api"
	"lunar/appliance/service/backup/destination"
	"lunar/appliance/service/backup/qcow2"
)

// setupFaults checks the setups of a folder's points. If any data is read, so are the newest setup and those
// in the slots before nextSlot.
func (v *pointVerifier) setupFaults(ctx context.Context, c *Catalog, nextSlot int) (faults []api.BackupFault) {
	first := max(v.FirstSlot, 0) % Slots
	slots := (nextSlot-first+Slots-1)%Slots + 1
	for i, p := range c.Points {
		name := setupFileOf(p.Name)
		inShare := (int(crc32.ChecksumIEEE([]byte(name))%Slots)-first+Slots)%Slots < slots
		read := v.ReadPercent > 0 && (inShare || i == len(c.Points)-1) && len(faults) < maxFailedReads
		err := v.checkSetup(ctx, c, p, read)
		if err != nil {
			err = v.checkSetupAgain(ctx, c.folder, p.Name, read)
		}
		if err != nil {
			faults = append(faults, api.BackupFault{File: c.pathOf(name), Points: []string{p.Name},
				Damaged: errors.Is(err, qcow2.ErrDamaged), Reason: messageOf(err)})
		}
	}
	return faults
}

func (v *pointVerifier) checkSetup(ctx context.Context, c *Catalog, p *Point, read bool) error {
	if err := c.knownSetupDamage(p); err != nil || !read {
		return err
	}
	_, err := c.readSetup(ctx, v.store, p)
	return err
}

// checkSetupAgain takes a new look at the folder, since a writer may have deleted the point meanwhile.
func (v *pointVerifier) checkSetupAgain(ctx context.Context, folder, point string, read bool) error {
	entries, err := v.store.List(ctx)
	if err != nil {
		return err
	}
	c, _, err := loadCatalog(ctx, v.store, entries, folder)
	if err != nil {
		return fmt.Errorf("%s was not checked: %w", setupFileOf(point), err)
	}
	i := slices.IndexFunc(c.Points, func(p *Point) bool { return p.Name == point })
	if i < 0 {
		return nil
	}
	c.setListing(entries)
	err = v.checkSetup(ctx, c, c.Points[i], read)
	if err != nil && !errors.Is(err, qcow2.ErrDamaged) && !destination.Inconclusive(err) && c.answers(ctx, v.store) {
		err = fmt.Errorf("%s %w: it cannot be read: %s", setupFileOf(point), qcow2.ErrDamaged, messageOf(err))
	}
	return c.rememberSetup(ctx, v.store, c.Points[i], err)
}
