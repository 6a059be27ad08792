package destination

import (
	"context"
	"crypto/rand"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strconv"
	"time"
)

// abandonedAfter is the age from which a test's folder is the remainder of a crash. It is far above the limits of a
// test, because the clocks of the nodes that share a destination may differ.
const abandonedAfter = time.Hour

var exerciseFolderName = regexp.MustCompile(`^` + regexp.QuoteMeta(exerciseFolder) + `-(\d+)-[A-Z2-7]{26,}$`)

func newExerciseFolder(now time.Time) string {
	return fmt.Sprintf("%s-%d-%s", exerciseFolder, now.Unix(), rand.Text())
}

// isAbandonedTest reports whether a test has left the folder behind. List notes such folders, and Claim removes them.
func isAbandonedTest(folder string) bool {
	m := exerciseFolderName.FindStringSubmatch(folder)
	if m == nil {
		return false
	}
	began, err := strconv.ParseInt(m[1], 10, 64)
	return err == nil && time.Since(time.Unix(began, 0)) > abandonedAfter
}

// removeAbandonedTests runs in do. A folder that stays does no harm.
func (s *folderStore) removeAbandonedTests() {
	for _, folder := range s.abandoned {
		_ = s.root.RemoveAll(folder)
	}
	s.abandoned = nil
}

// withoutTests returns the files in the folders of volumes, and notes the abandoned tests among the other folders.
func (s *rcloneStore) withoutTests(files []remoteFile) []remoteFile {
	s.abandoned = nil
	return slices.DeleteFunc(files, func(f remoteFile) bool {
		folder := path.Dir(f.Path)
		if isAbandonedTest(folder) && !slices.Contains(s.abandoned, folder) {
			s.abandoned = append(s.abandoned, folder)
		}
		ofVolume, _ := path.Match(FolderPattern, folder)
		return !ofVolume
	})
}

// removeAbandonedTests stops at the first failure, since the destination may be append-only.
func (s *rcloneStore) removeAbandonedTests(ctx context.Context) {
	for _, folder := range s.abandoned {
		if s.emptyFolder(ctx, folder) != nil {
			break
		}
		RemoveFolder(ctx, s, folder)
	}
	s.abandoned = nil
}
