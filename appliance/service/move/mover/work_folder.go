package mover

import (
	"context"
	"errors"
	"fmt"
	"path"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"lunar/appliance/cluster/records"
	"lunar/datapath/protocol"
	"lunar/internal/clock"
)

// The files in an attempt's folder.
const (
	copyPrefix = "copy-"
	stepFile   = "step"
	imageFile  = "image"
)

func folderOf(m *records.Move) string { return protocol.MoveFolder + m.ID }

func isFolder(f *protocol.File) bool { return f.Mode&unix.S_IFMT == unix.S_IFDIR }

// entries lists a folder that need not exist.
func (s volumeSide) entries(ctx context.Context, folder string) ([]protocol.File, error) {
	all, err := s.io.Folder(ctx, folder)
	if isAbsent(err) {
		return nil, nil
	}
	return all, err
}

// remove deletes a file or a folder below protocol.MoveFolder.
func (s volumeSide) remove(ctx context.Context, f protocol.File) error {
	if !isFolder(&f) {
		return untilClosed(ctx, func() error { return unlessAbsent(s.io.Delete(ctx, f.Path)) })
	}
	all, err := s.entries(ctx, f.Path)
	for i := 0; i < len(all) && err == nil; i++ {
		err = s.remove(ctx, all[i])
	}
	if err != nil {
		return err
	}
	return unlessAbsent(s.io.RemoveFile(ctx, f.Path, f.ID))
}

// removeAt is remove for a path.
func (s volumeSide) removeAt(ctx context.Context, at string) error {
	f, err := s.io.File(ctx, at)
	if err != nil {
		return unlessAbsent(err)
	}
	return s.remove(ctx, f)
}

func unlessAbsent(err error) error {
	if isAbsent(err) {
		return nil
	}
	return err
}

// A file that other nodes are closing is tried so often.
const (
	closeTries = 100
	closePause = 10 * time.Millisecond
)

// untilClosed repeats a change while a file is in use.
func untilClosed(ctx context.Context, change func() error) error {
	err := change()
	for i := 0; i < closeTries && errors.Is(err, unix.EBUSY) && clock.Sleep(ctx, closePause) == nil; i++ {
		err = change()
	}
	return err
}

// takeWork makes the last attempt's folder at the destination this one's, and lists the copies in it.
func (a *moveAttempt) takeWork(ctx context.Context) error {
	a.work, a.copies = fmt.Sprintf("%s/%016x", folderOf(&a.move), a.record.Attempt), map[string]protocol.ImageID{}
	folders, err := a.to.entries(ctx, folderOf(&a.move))
	if err != nil || len(folders) == 0 {
		return err
	}
	switch last := folders[len(folders)-1]; {
	case last.Path > a.work:
		return records.ErrMoveSuperseded
	case last.Path < a.work:
		err = untilClosed(ctx, func() error { return a.to.io.MoveFile(ctx, last.Path, last.ID, a.work, false) })
	}
	for i := 0; i < len(folders)-1 && err == nil; i++ { // an attempt that went on for a moment has made them
		err = a.to.remove(ctx, folders[i])
	}
	if err != nil {
		return err
	}
	files, err := a.to.entries(ctx, a.work)
	for _, f := range files {
		if strings.HasPrefix(path.Base(f.Path), copyPrefix) {
			a.copies[f.Path] = f.ID
		} else if err == nil && uint64(f.ID) != a.record.Step.Work {
			err = a.to.remove(ctx, f)
		}
	}
	return err
}

// copyPath returns where the complete copy of a file of the source is.
func (a *moveAttempt) copyPath(file protocol.ImageID) string {
	return fmt.Sprintf("%s/%s%016x", a.work, copyPrefix, uint64(file))
}
