package destination

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"lunar/internal/clock"
)

// exerciseFolder begins the name of a test's folder. It does not match FolderPattern, so nothing takes it for a volume.
const exerciseFolder = ".lunar-test"

// s3UploadCutoff makes rclone upload files of 8 MiB or more in parts. Named destinations always have it, so that a
// limit on the size of requests shows in their test. rclone's default is 200 MiB.
const s3UploadCutoff = "RCLONE_S3_UPLOAD_CUTOFF=8M"

// The test's image is nearly the largest upload in one request, and its merged image has three parts. The lower limit
// for copies makes the server copy that file in parts too, as it must for files above 4.6 GiB.
const (
	exerciseImageSize  = 8<<20 - 4096
	exerciseMergedSize = 11 << 20
	exerciseCopyCutoff = "RCLONE_S3_COPY_CUTOFF=5M"
)

// Time limits of Exercise. Callers end it after ExerciseLimit, and it then has CleanupLimit to remove its files.
const (
	ExerciseLimit = 5 * time.Minute
	CleanupLimit  = time.Minute
)

// exerciseStep is an operation of the test. Its name completes "the test could not".
type exerciseStep struct {
	name string
	run  func() error
}

// exercise is one run of Exercise.
type exercise struct {
	store  Store
	folder string
}

// Exercise performs the operations of a backup, a merge and an expiry in a folder of its own, and removes that folder.
// Without images, it uses only small files. Its error names the operation, and is ErrLocked if the test has to wait
// for another program. The store is of no further use.
func Exercise(ctx context.Context, s Store, images bool) error {
	if encrypting, ok := s.(*encryptingStore); ok {
		s = encrypting.Store // the server cannot tell the difference
	}
	if _, err := s.List(ctx); err != nil {
		return err
	}
	x := exercise{s, newExerciseFolder(time.Now())}
	switch s := s.(type) {
	case *rcloneStore:
		s.program.env = append(s.program.env, s3UploadCutoff, exerciseCopyCutoff)
	case *resticStore:
		x.folder = exerciseFolder // so that the next test removes what a lock has kept this one from removing
		if err := s.checkUnlocked(ctx); err != nil {
			return err
		}
	}
	failure := runSteps(x.steps(ctx, images))
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), CleanupLimit)
	defer cancel()
	if err := x.removeFolder(ctx, failure != nil); err != nil && failure == nil {
		return fmt.Errorf("the test could not remove its folder %s: %w", x.folder, err)
	}
	return failure
}

func runSteps(steps []exerciseStep) error {
	for _, step := range steps {
		if err := step.run(); err != nil {
			return fmt.Errorf("the test could not %s: %w", step.name, err)
		}
	}
	return nil
}

func (x exercise) steps(ctx context.Context, images bool) []exerciseStep {
	small, image := x.folder+"/small", x.folder+"/image"
	put := func(name string, data []byte) func() error {
		return func() error { _, err := PutBytes(ctx, x.store, name, data); return err }
	}
	steps := []exerciseStep{
		{"create and lock a folder", func() error { return x.store.Claim(ctx, x.folder) }},
		{"write a small file", put(small, []byte(rand.Text()))},
	}
	if images {
		merged := testImage(exerciseMergedSize)
		steps = append(steps, []exerciseStep{
			{"replace a small file", put(small, []byte(rand.Text()))},
			{"write an image file of 8 MiB", put(image, testImage(exerciseImageSize))},
			{"replace an image file, as a merge does", put(image, merged)},
			{"read a part of a file", func() error { return x.readPart(ctx, image, merged) }},
		}...)
	}
	return append(steps, exerciseStep{"delete files, as an expiry does", func() error { return x.expire(ctx) }})
}

// testImage returns incompressible data around a hole.
func testImage(size int) []byte {
	data := make([]byte, size)
	_, _ = rand.Read(data) // never fails
	clear(data[len(zeroBlock) : 2*len(zeroBlock)])
	return data
}

func (x exercise) readPart(ctx context.Context, name string, content []byte) error {
	if _, wholeFilesOnly := x.store.(*resticStore); wholeFilesOnly {
		return nil
	}
	file, err := OpenRandom(ctx, x.store, name)
	if err != nil {
		return err
	}
	got, off := make([]byte, len(zeroBlock)), len(content)/2
	if _, err := file.ReadAt(got, int64(off)); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	if !slices.Equal(got, content[off:][:len(got)]) {
		return errors.New("the destination has returned other data")
	}
	return nil
}

// expire deletes the test's files.
func (x exercise) expire(ctx context.Context) error {
	switch s := x.store.(type) {
	case *resticStore:
		return s.forgetTagged(ctx, x.folder)
	case *rcloneStore:
		return s.emptyFolder(ctx, x.folder)
	case *folderStore:
		if err := s.do(ctx, s.closeImages); err != nil {
			return err
		}
	}
	return x.store.Delete(ctx, []Entry{{Name: x.folder + "/small"}, {Name: x.folder + "/image"}})
}

// removeFolder removes what the steps have left. They have deleted their files, unless they have failed.
func (x exercise) removeFolder(ctx context.Context, failed bool) error {
	if s, ok := x.store.(*folderStore); ok {
		return s.removeAll(ctx, x.folder)
	}
	if failed {
		if err := x.expire(ctx); err != nil {
			return err
		}
	}
	RemoveFolder(ctx, x.store, x.folder)
	return nil
}

// emptyFolder deletes the files that are listed in a folder. It fails unless the listings show the changes.
func (s *rcloneStore) emptyFolder(ctx context.Context, folder string) error {
	s.closeRanges()
	files, err := s.listFiles(ctx, s.path(folder))
	if err != nil {
		return err
	}
	if len(files) == 0 {
		return s.notDoneError("it lists no file in %s", folder)
	}
	for _, f := range files {
		if err := s.Delete(ctx, []Entry{{Name: folder + "/" + f.Path}}); err != nil {
			return err
		}
	}
	// This listing may fail, since an object store has no empty folders.
	if left, _ := s.listFiles(ctx, s.path(folder)); len(left) > 0 {
		return s.notDoneError("it has not deleted %s/%s", folder, left[0].Path)
	}
	return nil
}

// closeImages closes the files that were opened for random access.
func (s *folderStore) closeImages() error {
	for f := range s.files {
		if !strings.HasSuffix(f.Name(), lockName) {
			if err := s.closeFile(f); err != nil {
				return err
			}
		}
	}
	return nil
}

// removeAll unlocks and removes the claimed folder. A share keeps open files, and SMB also those that were just closed.
func (s *folderStore) removeAll(ctx context.Context, folder string) error {
	err := s.do(ctx, func() error {
		for f := range s.files {
			_ = s.closePart(f) // its content no longer matters
		}
		s.nfsLock = nil
		s.claimed = ""
		return nil
	})
	if err != nil {
		return err
	}
	remove := func() error {
		if _, err := s.root.Lstat(folder); err != nil {
			return ignoreMissing(err)
		}
		return s.root.RemoveAll(folder)
	}
	for began := time.Now(); ; {
		err := s.do(ctx, remove)
		if err == nil || !s.remote || s.failed != nil || time.Since(began) > pendingDeletionLimit {
			return err
		}
		if err := clock.Sleep(ctx, pendingDeletionPoll); err != nil {
			return err
		}
	}
}

// checkUnlocked fails while another program uses the repository, since nothing can be deleted from it then.
func (s *resticStore) checkUnlocked(ctx context.Context) error {
	if _, err := s.program.output(ctx, "unlock"); err != nil { // removes only stale locks
		return err
	}
	out, err := s.program.output(ctx, "list", "locks", "-q", "--no-lock")
	if err == nil && strings.TrimSpace(string(out)) != "" {
		return fmt.Errorf("destination %s: %w", s.program.options.Location, ErrLocked)
	}
	return err
}

// forgetTagged deletes the snapshots with a tag, and their data. It repacks no other data, which could take hours.
func (s *resticStore) forgetTagged(ctx context.Context, tag string) error {
	out, err := s.program.output(ctx, "snapshots", "--json", "--no-lock", "--tag="+resticTag+","+tag)
	if err != nil {
		return err
	}
	var snapshots []struct{ ID string }
	if err := json.Unmarshal(out, &snapshots); err != nil {
		return fmt.Errorf("restic's list of snapshots: %w", err)
	}
	if len(snapshots) == 0 {
		return nil
	}
	args := []string{"forget", "-q", "--prune", "--max-repack-size=0"}
	for _, one := range snapshots {
		args = append(args, one.ID)
	}
	return s.runExclusive(ctx, args...)
}
