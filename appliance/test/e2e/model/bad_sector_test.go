package model

import (
	"errors"
	"fmt"

	"lunar/appliance/api"
	"lunar/appliance/test/lab"
	"lunar/appliance/test/lab/vdisk"
)

// badSectorFault makes a sector unreadable that an image shares with its snapshots, while the other workers go on.
var badSectorFault = fault{name: "bad-sector", harmless: true, serves: true, required: true, begin: overwriteBadSector}

// badImage is an image with one bad sector.
type badImage struct {
	*protectedImage
	bad sectorRange
}

func overwriteBadSector(w *worker, _ *node) error {
	format := api.FormatCopyBeforeWrite
	if w.injected["bad-sector"]%3 == 0 {
		format = api.FormatReflink
	}
	w.formats.setting.Lock()
	defer w.formats.setting.Unlock()
	if err := w.setFormat(lab.ClusterVolume, format); err != nil {
		return err
	}
	p, err := w.newProtectedImage(w.newImageName("bad"))
	if err != nil {
		return err
	}
	b := &badImage{p, sectorRange{mibSectors + blockSectors + w.random.IntN(mibSectors-3*blockSectors), 1}}
	w.logf("sector %d of %s goes bad beneath %s snapshots", b.bad.first, p.image.name, format)
	return inTurn(
		b.breakSector,
		func() error { return b.readAround(p.image) },
		b.checkSnapshots,
		b.overwriteWithNeighbors,
		b.verifyEverywhere,
		b.checkSnapshots,
		func() error { _, _, err := b.addPoint("all"); return err },
		b.deleteNewestSnapshot, // the older one inherits the bad sector
		b.checkSnapshots,
		b.remove,
		func() error { return w.cluster.SetBadSector(nil) })
}

// breakSector also proves that the sector is bad.
func (b *badImage) breakSector() error {
	if err := b.cluster.SetBadSector(&vdisk.BadSector{Content: []byte(b.image.contents(b.bad)[0][0])}); err != nil {
		return err
	}
	return b.insist("read the bad sector", func() error {
		switch err := b.readDisk(b.node(), b.image, b.bad); {
		case err == nil:
			return errors.New("the read has succeeded")
		case !errors.Is(err, errMediumError):
			return err
		}
		return nil
	})
}

// readAround compares all of a LUN through each node. Only a read of the bad sector may fail.
func (b *badImage) readAround(im *image) error {
	for _, n := range b.nodes {
		for _, s := range []sectorRange{{0, b.bad.first}, b.bad, {b.bad.end(), protectedSize - b.bad.end()}} {
			err := b.insist(fmt.Sprint("read ", s, " of ", im.name), func() error {
				if err := b.readDisk(n, im, s); s != b.bad || !errors.Is(err, errMediumError) {
					return err
				}
				return nil
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

func (b *badImage) checkSnapshots() error {
	for _, s := range b.taken {
		mapped := &image{disk: s.copyOf(0, b.image.name+"@"+s.name), lun: b.luns.take()}
		err := inTurn(
			func() error { _, err := b.mapLUN(mapped.name, mapped.lun); return err },
			func() error { return b.readAround(mapped) },
			func() error { return b.unmapLUN(mapped.lun) })
		if err != nil {
			return err
		}
		b.luns.release(mapped.lun)
	}
	_, err := b.listSnapshots()
	return err
}

// overwriteWithNeighbors changes the bad sector or its whole block, and the blocks on both sides, in any order.
func (b *badImage) overwriteWithNeighbors() error {
	block := sectorRange{b.bad.first / blockSectors * blockSectors, blockSectors}
	before, after := sectorRange{block.first - blockSectors, blockSectors}, sectorRange{block.end(), blockSectors}
	for _, s := range shuffled(b.random, []sectorRange{before, oneOf(b.random, []sectorRange{block, b.bad}), after}) {
		if err := b.apply(oneOf(b.random, newerChanges), s); err != nil {
			return err
		}
	}
	return nil
}
