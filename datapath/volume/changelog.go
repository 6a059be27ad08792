package volume

import (
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sys/unix"

	"lunar/datapath/layout"
)

// maxLoggedRanges bounds a ChangeLog between two calls of Take. More are merged with their neighbours.
const maxLoggedRanges = 8192

// ChangeLog collects the ranges of an image that this node changes. A change is entered when it ends, before
// its caller learns of that. So whoever reads a range after Take has returned it sees the change, and whoever
// reads the image after LogChanges sees all that is not entered.
type ChangeLog struct {
	im *Image

	mu     sync.Mutex // guards what follows
	ranges layout.RangeSet
	doubt  error
}

// errLogReplaced is the doubt of a log that no longer gets the changes.
var errLogReplaced = errors.New("another log has taken its place")

// LogChanges starts a log, in the place of an earlier one. The caller must Stop it.
func (im *Image) LogChanges() *ChangeLog {
	l := &ChangeLog{im: im, ranges: layout.RangeSet{Limit: maxLoggedRanges}}
	if earlier := im.changeLog.Swap(l); earlier != nil {
		earlier.add(layout.Range{}, errLogReplaced)
	}
	return l
}

// Stop ends the log.
func (l *ChangeLog) Stop() { l.im.changeLog.CompareAndSwap(l, nil) }

// Take returns what was changed since the last call; it may reach beyond the image. It fails for good once a
// change has ended that may still take effect.
func (l *ChangeLog) Take() ([]layout.Range, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.doubt != nil {
		return nil, fmt.Errorf("the changes of image %s are not known: %w", l.im.path, l.doubt)
	}
	return l.ranges.Take(), nil
}

// finalFailures are the errors after which a change has had all the effect that it will have.
var finalFailures = []error{unix.EBUSY, unix.EAGAIN, unix.ENOSPC, unix.EDQUOT, unix.EINVAL, unix.EOPNOTSUPP}

func (l *ChangeLog) add(r layout.Range, result error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ranges.Add(r)
	if result != nil && !slices.ContainsFunc(finalFailures, func(e error) bool { return errors.Is(result, e) }) {
		l.doubt = result
	}
}

// logChange enters a change that has ended, also one that has failed, since a part of it may be made.
func (im *Image) logChange(r layout.Range, result error) {
	if l := im.changeLog.Load(); l != nil {
		l.add(r, result)
	}
}
