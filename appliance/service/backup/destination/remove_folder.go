package destination

import (
	"context"
	"path"
	"slices"
)

// lockName is the file in a folder that Claim locks.
const lockName = "/.lock"

// RemoveFolder removes a claimed folder if it is empty. One that stays does no harm.
func RemoveFolder(ctx context.Context, s Store, folder string) {
	switch s := s.(type) {
	case *encryptingStore:
		if s.dropGuard(ctx, folder) {
			RemoveFolder(ctx, s.Store, folder)
		}
	case *folderStore:
		_ = s.Delete(ctx, []Entry{{Name: folder + lockName}, {Name: folder}})
	case *rcloneStore:
		_, _ = s.program.output(ctx, "rmdir", "-q", s.path(folder))
	}
}

// dropGuard deletes the guard of a folder that has no encrypted file left, and reports whether it is gone.
func (s *encryptingStore) dropGuard(ctx context.Context, folder string) bool {
	isGuard := func(e Entry) bool { return path.Base(e.Name) == guardName }
	isEncrypted := func(e Entry) bool { return !isGuard(e) && slices.ContainsFunc(encryptedPatterns, e.matches) }
	return len(s.storedIn(folder, isEncrypted)) == 0 && s.Store.Delete(ctx, s.storedIn(folder, isGuard)) == nil
}
