package destination

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"strconv"
	"strings"

	"lunar/appliance/service/backup/qcow2"
)

// headSize is how much of a renamed file is compared. It covers a qcow2 header with its backing file's name.
const headSize = 4096

func (s *rcloneStore) head(ctx context.Context, name string) ([]byte, error) {
	return s.program.output(ctx, "cat", "-q", "--count="+strconv.Itoa(headSize), s.path(name))
}

// fileDigest identifies the content of a file.
type fileDigest struct {
	size int64
	crc  uint32
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Write implements io.Writer.
func (d *fileDigest) Write(p []byte) (int, error) {
	d.size += int64(len(p))
	d.crc = crc32.Update(d.crc, castagnoli, p)
	return len(p), nil
}

// digestOf reads a whole file, and shows it to verify unless that is nil.
func (s *rcloneStore) digestOf(
	ctx context.Context, name, version string, verify func(io.Reader) error,
) (d fileDigest, err error) {
	r, err := s.openFile(ctx, name, version)
	if err != nil {
		return d, err
	}
	defer func() { _ = r.Close() }()
	if verify != nil {
		if err := verify(io.TeeReader(r, &d)); err != nil {
			return d, err
		}
	}
	_, err = io.Copy(&d, r)
	return d, err
}

// completeMove first tries to read NAME. If the listing has merely omitted it, NAME.part may be an unfinished upload.
func (s *rcloneStore) completeMove(ctx context.Context, name string) error {
	if head, _ := s.head(ctx, name); len(head) > 0 {
		return s.notDoneError("it has not listed %s", name)
	}
	return s.replace(ctx, name, nil)
}

// replace puts NAME.part in the place of NAME, after verify has accepted it. verify is nil if that has happened before.
func (s *rcloneStore) replace(ctx context.Context, name string, verify func(io.Reader) error) error {
	renames, err := s.canRename(ctx)
	if err != nil {
		return err
	}
	if !renames {
		return s.replaceByCopy(ctx, name, verify)
	}
	if verify != nil {
		if err := readBack(ctx, s, name, partSuffix, verify); err != nil {
			return err
		}
	}
	return s.replaceByRename(ctx, name)
}

// canRename reports whether the remote moves a file without copying it. Object stores do not.
func (s *rcloneStore) canRename(ctx context.Context) (bool, error) {
	if s.renames == nil {
		out, err := s.program.output(ctx, "backend", "features", "-q", s.remote)
		if err != nil {
			return false, err
		}
		var remote struct{ Features struct{ Move bool } }
		if err := json.Unmarshal(out, &remote); err != nil {
			return false, fmt.Errorf("rclone's list of features: %w", err)
		}
		s.renames = &remote.Features.Move
	}
	return *s.renames, nil
}

// replaceByRename needs the marker too, because rclone copies into NAME if the rename fails.
func (s *rcloneStore) replaceByRename(ctx context.Context, name string) error {
	if err := s.markCopying(ctx, name); err != nil {
		return err
	}
	if err := s.movePart(ctx, name); err != nil {
		s.unmarkIfUnchanged(ctx, name)
		return err
	}
	return s.unmarkCopying(ctx, name)
}

// movePart succeeds only if it then sees the file under its name.
func (s *rcloneStore) movePart(ctx context.Context, name string) error {
	part := name + partSuffix
	size := s.sizes[part]
	want, err := s.head(ctx, part)
	if err != nil {
		return err
	}
	// Each attempt first deletes NAME, which may be the result of an earlier attempt whose reply was lost.
	err = s.program.runSilent(ctx, "moveto", "-q", "--ignore-times", "--retries=1", s.path(part), s.path(name))
	if err != nil {
		return err
	}
	if err := s.relist(ctx, name); err != nil {
		return err
	}
	if s.exists(part) || !s.exists(name) || s.sizes[name] >= 0 && s.sizes[name] != size {
		return s.notDoneError("it has not moved %s into place", part)
	}
	got, err := s.head(ctx, name)
	if err == nil && (!bytes.Equal(got, want) || len(got) == 0 && size > 0) {
		return s.notDoneError("%s does not have its new content", name)
	}
	return err
}

// replaceByCopy deletes NAME.part only after it has read the same content from NAME. If the server cannot copy the
// file correctly, the data passes through this node.
func (s *rcloneStore) replaceByCopy(ctx context.Context, name string, verify func(io.Reader) error) error {
	want, err := s.digestOf(ctx, name, partSuffix, verify)
	if err != nil {
		return err
	}
	if err := s.markCopying(ctx, name); err != nil {
		return err
	}
	// By default, rclone would retry a copy that can never succeed for many minutes.
	err = s.copyPart(ctx, name, want, "--retries=1", "--low-level-retries=3")
	if err != nil && ctx.Err() == nil {
		err = s.copyPart(ctx, name, want, "--disable=Copy")
	}
	if err != nil {
		s.unmarkIfUnchanged(ctx, name)
		return err
	}
	if err := s.unmarkCopying(ctx, name); err != nil {
		return err
	}
	return s.deleteFile(ctx, name+partSuffix)
}

// copyingSuffix names the marker that exists from the verification of an image's NAME.part until that of its copy.
// Meanwhile NAME may have any content. Without the marker, a bad copy would pass for the old file after a crash, and
// NAME.part for an unfinished upload. The marker contains the fingerprint of the old file.
const copyingSuffix = ".copying"

func isStoredImage(name string) bool { return isImage(strings.TrimSuffix(name, qcow2.LUKSSuffix)) }

// fingerprint tells an image file from its merged successor, whose header differs.
func (s *rcloneStore) fingerprint(ctx context.Context, name string) ([]byte, error) {
	if !s.exists(name) {
		return []byte("none\n"), nil
	}
	head, err := s.head(ctx, name)
	if err == nil && len(head) == 0 && s.sizes[name] != 0 {
		err = s.notDoneError("it read nothing of %s", name)
	}
	return fmt.Appendf(nil, "%d %x\n", s.sizes[name], sha256.Sum256(head)), err
}

func (s *rcloneStore) markCopying(ctx context.Context, name string) error {
	marker := name + copyingSuffix
	if !isStoredImage(name) || s.exists(marker) {
		return nil
	}
	old, err := s.fingerprint(ctx, name)
	if err != nil {
		return err
	}
	if err := s.upload(ctx, marker, BytesContent(old)); err != nil {
		return err
	}
	got, err := s.head(ctx, marker)
	if err == nil && !bytes.Equal(got, old) {
		return s.notDoneError("it has not written %s", marker)
	}
	return err
}

func (s *rcloneStore) unmarkCopying(ctx context.Context, name string) error {
	if !s.exists(name + copyingSuffix) {
		return nil
	}
	return s.deleteFile(ctx, name+copyingSuffix)
}

// unmarkIfUnchanged gives a merge up if the failed copy has left the old file in place. Otherwise a destination that
// has no room for the copy would fail every Claim, and so every backup. If in doubt, the marker stays.
func (s *rcloneStore) unmarkIfUnchanged(ctx context.Context, name string) {
	marker := name + copyingSuffix
	if !s.exists(marker) || s.relist(ctx, name) != nil || !s.exists(name) {
		return
	}
	old, err := s.head(ctx, marker)
	if err != nil {
		return
	}
	if now, err := s.fingerprint(ctx, name); err == nil && bytes.Equal(now, old) {
		_ = s.deleteFile(ctx, marker)
	}
}

// completeCopy resumes the merge that has left a marker. A marker without NAME.part must go, or it would vouch for
// the next upload.
func (s *rcloneStore) completeCopy(ctx context.Context, name string) error {
	part := name + partSuffix
	if s.exists(part) {
		return s.replaceByCopy(ctx, name, nil)
	}
	if head, _ := s.head(ctx, part); len(head) > 0 {
		return s.notDoneError("it has not listed %s", part)
	}
	return s.deleteFile(ctx, name+copyingSuffix)
}

// copyPart copies NAME.part over NAME, and compares the result. rclone's own comparison takes ETags for MD5 sums, which
// they are not on a server that encrypts or compresses.
func (s *rcloneStore) copyPart(ctx context.Context, name string, want fileDigest, flags ...string) error {
	part := name + partSuffix
	args := append([]string{"copyto", "-q", "--ignore-times", "--ignore-checksum"}, flags...)
	if err := s.program.runSilent(ctx, append(args, s.path(part), s.path(name))...); err != nil {
		return err
	}
	if err := s.relist(ctx, name); err != nil {
		return err
	}
	if !s.exists(name) {
		return s.notDoneError("it has not copied %s", part)
	}
	got, err := s.digestOf(ctx, name, "", nil)
	if err == nil && got == want || Inconclusive(err) {
		return err
	}
	if err := s.relist(ctx, name); err != nil { // the reading may have taken hours
		return err
	}
	// Beside the bad copy, the good one would count as an unfinished upload, which the next run deletes.
	if s.exists(part) {
		if err := s.deleteFile(ctx, name); err != nil {
			return err
		}
	}
	return s.notDoneError("%s does not have its new content", name)
}

// repairCopy must succeed before NAME.part is deleted or overwritten. If a merge has ended between its copy and the
// comparison, NAME.part is the only file that is known to be good. A listing may omit the marker, and 0.8 writes none.
func (s *rcloneStore) repairCopy(ctx context.Context, name string) error {
	if s.exists(name + copyingSuffix) {
		return s.completeCopy(ctx, name)
	}
	if copied, err := s.isCopyOfPart(ctx, name); !copied {
		return err
	}
	want, err := s.digestOf(ctx, name, partSuffix, nil)
	if err != nil {
		return err
	}
	if got, err := s.digestOf(ctx, name, "", nil); err == nil && got == want || Inconclusive(err) {
		return err
	}
	return s.copyPart(ctx, name, want, "--disable=Copy")
}

// isCopyOfPart reports whether an image file has the size and the header of NAME.part. Until the copy, the headers
// differ: a merge changes the backing file, and each encrypted file has its own key.
func (s *rcloneStore) isCopyOfPart(ctx context.Context, name string) (bool, error) {
	part := name + partSuffix
	if !isStoredImage(name) || s.sizes[part] <= 0 || s.sizes[name] != s.sizes[part] {
		return false, nil
	}
	if renames, err := s.canRename(ctx); renames || err != nil {
		return false, err
	}
	var heads [2][]byte
	for i, file := range []string{name, part} {
		head, err := s.head(ctx, file)
		if err != nil {
			return false, err
		}
		if len(head) == 0 {
			return false, s.notDoneError("it read nothing of %s", file)
		}
		heads[i] = head
	}
	return bytes.Equal(heads[0], heads[1]), nil
}
