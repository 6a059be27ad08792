package model

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"
)

func (r *modelRun) allImages() []*image { return slices.Concat(r.chain[:], r.images()) }

func (w *worker) verifyThroughAllNodes() error {
	for _, n := range w.nodes {
		for _, im := range w.allImages() {
			if err := w.verify(im, func() *node { return n }); err != nil {
				return err
			}
		}
	}
	return nil
}

// verifyByPlainKernel ejects the volume, and checks its file system and files without Lunar.
func (r *modelRun) verifyByPlainKernel() error {
	return inTurn(func() error { return r.cluster.Eject(r.ctx) }, r.checkDaemons, r.cluster.Stop, r.checkDisk)
}

// checkDisk checks the file system and the files of the ejected volume.
func (r *modelRun) checkDisk() error { return r.checkDiskWith(r.snapshots.list()) }

// checkDiskWith is checkDisk for a volume on which only these snapshots have to be plain files.
func (r *modelRun) checkDiskWith(plain []*snapshot) error {
	if err := r.cluster.CheckFileSystem(r.ctx); err != nil {
		return err
	}
	var options []string
	if r.mirrored { // even a read-only XFS writes its superblock, and the copies would differ
		options = []string{"norecovery"}
	}
	mount, err := r.lab.Mount(r.cluster.Device.Path, "after", "xfs", unix.MS_RDONLY, options...)
	if err != nil {
		return err
	}
	defer mount.Close()
	untouched := r.model.newDisk(template, initialSize, templateData())
	errs := []error{checkFile(mount.Path, template, untouched.watch(sectorRange{0, initialSize}).checkRead)}
	for _, im := range r.allImages() {
		errs = append(errs, checkFile(mount.Path, im.name, im.watch(im.all()).checkRead))
	}
	for _, s := range plain {
		for k, im := range s.images {
			name := filepath.Join(".lunar/snapshots", s.name, im.name)
			errs = append(errs, checkFile(mount.Path, name, func(data []byte) error { return s.check(k, data) }))
		}
	}
	return errors.Join(errs...)
}

func checkFile(folder, name string, check func([]byte) error) error {
	data, err := os.ReadFile(filepath.Join(folder, name))
	if err == nil {
		err = check(data)
	}
	if err != nil {
		return fmt.Errorf("the file %s, by the plain kernel: %w", name, err)
	}
	return nil
}
