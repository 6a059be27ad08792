package destination

import "context"

// lockName is the file in a folder that Claim locks.
const lockName = "/.lock"

// RemoveFolder removes a claimed folder if it is empty. One that stays does no harm.
func RemoveFolder(ctx context.Context, s Store, folder string) {
	switch s := s.(type) {
	case *folderStore:
		_ = s.Delete(ctx, []Entry{{Name: folder + lockName}, {Name: folder}})
	case *rcloneStore:
		_, _ = s.program.output(ctx, "rmdir", "-q", s.path(folder))
	}
}
