package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/node/volumes"
	"lunar/appliance/service/snapshot"
	"lunar/datapath/protocol"
)

// nextPart names the snapshot that follows another of the same point. A point has one for each
// protocol.MaxSnapshotImages images, and records only the name of the first.
func nextPart(name string) string { return name[:strings.LastIndex(name, "-")+1] + shortHash(name) }

// partsOf returns the names of the point's snapshots that the volume has.
func (l volumeListing) partsOf(first string) map[string]bool {
	names := map[string]bool{}
	for name := first; l.names[name] && !names[name]; name = nextPart(name) {
		names[name] = true
	}
	return names
}

// imagesOf returns the images in those snapshots.
func (l volumeListing) imagesOf(first string) []protocol.Snapshot {
	parts := l.partsOf(first)
	return slices.DeleteFunc(slices.Clone(l.snapshots), func(s protocol.Snapshot) bool { return !parts[s.Name] })
}

// pointSnapshots takes the snapshots of a run's point.
type pointSnapshots struct {
	*activeBackup
	takenSnapshot
	next    string // the name of the next one
	failure error  // of the last image that was left out
}

// takeSnapshot takes the snapshots of all images that allow it, so that a damaged image or a failing
// hook does not keep the others from being saved. It fails if there is none, and then leaves nothing.
func (b *activeBackup) takeSnapshot(ctx context.Context) (takenSnapshot, error) {
	s := &pointSnapshots{activeBackup: b, next: b.record.Snapshot}
	s.failedHooks, s.earlierVolumes = map[string]string{}, map[string][]string{}
	var err error
	for range maxAttempts {
		err = b.withAttachment(func(att *volumes.Attachment) error { return s.takeRest(ctx, att) })
		if api.CodeOf(err) != api.NotFound || len(b.request.Images) > 0 {
			break
		}
	}
	if err == nil && len(s.paths) == 0 {
		err = s.failure
	}
	for name := b.record.Snapshot; err != nil && name != s.next; name = nextPart(name) {
		_ = b.deleteSnapshot(ctx, name, "") // or the next run does
	}
	return s.takenSnapshot, err
}

// takeRest lists the images, and takes those that are neither taken nor left out.
func (s *pointSnapshots) takeRest(ctx context.Context, att *volumes.Attachment) error {
	paths, unreadable, err := s.listImages(ctx)
	if err != nil {
		return err
	}
	settled := map[string]bool{}
	for _, p := range slices.Concat(s.paths, s.leftOut) {
		settled[p] = true
	}
	paths = slices.DeleteFunc(paths, func(p string) bool {
		return settled[p] || (unreadable[p] || len(s.request.Images) > 0) && s.leaveOutDamaged(ctx, att, p, unreadable[p])
	})
	for _, part := range snapshot.Parts(paths) {
		take := func(paths []string) error { return s.takePart(ctx, att, paths) }
		if err := snapshot.AroundFailedHooks(part, take, s.leaveOutForHook); err != nil {
			return err
		}
	}
	return nil
}

// leaveOutDamaged reports whether it has left the image out. The snapshot reports any other error.
func (s *pointSnapshots) leaveOutDamaged(ctx context.Context, att *volumes.Attachment, path string, listed bool) bool {
	_, err := att.IO.Stat(ctx, path)
	if err == nil || ctx.Err() != nil {
		return false
	}
	switch code := api.CodeOf(operation.APIError(err)); {
	case code == api.Invalid && listed:
		err = fmt.Errorf("folder %s cannot be listed", path)
	case code != api.Failed:
		return false
	}
	s.leaveOut([]string{path}, err)
	return true
}

func (s *pointSnapshots) leaveOutForHook(paths []string, cause error) {
	why := s.leaveOut(paths, cause)
	for _, path := range paths {
		s.failedHooks[path] = why
	}
}

// leaveOut returns the cause as it has noted it.
func (s *pointSnapshots) leaveOut(paths []string, cause error) string {
	s.failure, s.leftOut = cause, append(s.leftOut, paths...)
	if e, ok := errors.AsType[*api.Error](cause); ok {
		cause = errors.New(e.Message) // its hint is for a snapshot
	}
	s.warnings = append(s.warnings, leftOutWarning(strings.Join(paths, ", "), cause))
	return cause.Error()
}

func (s *pointSnapshots) takePart(ctx context.Context, att *volumes.Attachment, paths []string) error {
	var part takenSnapshot
	name := s.next
	if err := s.takeWithHooks(ctx, att, name, paths, &part); err != nil {
		return err
	}
	s.next, s.paths, s.warnings = nextPart(s.next), append(s.paths, paths...), append(s.warnings, part.warnings...)
	s.holdNS = max(s.holdNS, part.holdNS)
	for _, path := range paths {
		// Without the note, a restore after a move asks which copy is meant.
		s.earlierVolumes[path], _ = snapshot.NoteBackupPlace(ctx, att, s.v.ID, path, name)
	}
	return nil
}

func leftOutWarning(path string, cause error) string {
	return fmt.Sprintf("%s is left out: %v", path, cause)
}
