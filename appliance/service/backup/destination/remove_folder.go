package destination

import (
	"context"
	"path"
)

// lockName is the file in a folder that Claim locks.
const lockName = "/.lock"

// RemoveFolder removes what the Store itself keeps in a claimed folder that has no backups any more, and the
// folder if it is empty then. One that stays does no harm.
func RemoveFolder(ctx context.Context, s Store, folder string) {
	switch s := s.(type) {
	case *encryptingStore:
		isGuard := func(e Entry) bool { return path.Base(e.Name) == guardName }
		_ = s.Store.Delete(ctx, s.storedIn(folder, isGuard))
		RemoveFolder(ctx, s.Store, folder)
	case *folderStore:
		_ = s.Delete(ctx, []Entry{{Name: folder + lockName}, {Name: folder}})
	case *rcloneStore:
		_, _ = s.program.output(ctx, "rmdir", "-q", s.path(folder))
	}
}
