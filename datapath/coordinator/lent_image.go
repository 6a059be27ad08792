package coordinator

import (
	"context"
	"os"

	"lunar/datapath/protocol"
)

// lentImage gives the parts access to an open image. Each part declares the methods that it needs.
type lentImage struct{ im *image }

func (l lentImage) ID() protocol.ImageID { return l.im.id }
func (l lentImage) File() *os.File       { return l.im.file }
func (l lentImage) Name() string         { return l.im.name() }
func (l lentImage) Shares() bool         { return l.im.shares.Load() }

func (l lentImage) SkipSaved(ctx context.Context) bool {
	found, _ := l.im.saver.Load().SkipSaved(ctx) // the next failed change tries again
	if found {
		l.im.c.term.Go(func() { _ = l.im.endSaving(ctx) }) // grants those units
	}
	return found
}
