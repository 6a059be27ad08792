package extentmap

import (
	"context"
	"os"

	"lunar/datapath/filesystem"
	"lunar/datapath/protocol"
)

// Load is Await for work that only reads f, and that must not end the term if f alone is damaged.
func (reads *Reader) Load(ctx context.Context, f *os.File) error {
	return filesystem.AsReadError(reads.Await(ctx, f))
}

// Require returns nil if the kernel has the extent map of f. Else it has the map read, and waits as
// RepeatAfter does.
func (reads *Reader) Require(ctx context.Context, f *os.File) error {
	if reads.Has(f) {
		return nil
	}
	return reads.vol.RepeatAfter(func() error { return reads.Await(ctx, f) })
}

// AwaitUnlocked returns nil if no extent map of these files is being read. Else it waits as RepeatAfter does.
// The caller holds NamesMu, and the files stay unlocked until it releases that.
func (reads *Reader) AwaitUnlocked(ctx context.Context, ids ...protocol.ImageID) error {
	for _, id := range ids {
		if read := reads.of(id); read != nil {
			return reads.vol.RepeatAfter(func() error { return reads.AwaitEvent(ctx, read.done) })
		}
	}
	return nil
}
