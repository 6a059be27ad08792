package diskfile

import (
	"context"
	"errors"
	"unsafe"

	"lunar/appliance/api"
	"lunar/internal/memory"
)

const (
	// smallWindow needs no reservation. It is enough for the default levels of xz and zstd.
	smallWindow = memory.Unreserved / memory.HeapFactor
	spanBytes   = int64(unsafe.Sizeof(fileSpan{}))
)

// reserve makes room for n bytes beside the spans of the disks that are open. name is the file that needs them.
func (j *importJob) reserve(name string, n int64) error {
	if j.Memory == nil {
		return nil
	}
	if n += j.spanMemory; n > j.Memory.Size() {
		return api.Errorf(api.Refused, "%s needs more than the %s of memory that this node has for jobs and uploads",
			name, api.FormatSize(j.Memory.Size())).
			WithHint("unpack it or convert it to qcow2 first, or upload it to a node with more memory")
	}
	return j.reservation.Grow(memory.HeapFactor * n)
}

// firstWindow reserves the window with which to begin unpacking c.
func (j *importJob) firstWindow(ctx context.Context, c *fileContent, z *compression) (int64, error) {
	switch {
	case j.Memory == nil:
		return maxWindow, nil
	case z.largestWindow == nil:
		return smallWindow, nil
	}
	window := int64(min(z.largestWindow(ctx, c), maxWindow)) // the decoder refuses a larger one
	if window <= smallWindow {
		return smallWindow, nil
	}
	return window, j.reserve(c.name, window)
}

// growWindow reserves the next larger window. The last one that it tries is all that the budget allows.
func (j *importJob) growWindow(name string, window int64) (int64, error) {
	next := min(2*window, maxWindow)
	if room := j.Memory.Size() - j.spanMemory; window < room {
		next = min(next, room)
	}
	return next, j.reserve(name, next)
}

// keepOnlySpans releases the windows, once all disks are open.
func (j *importJob) keepOnlySpans() {
	if j.Memory != nil {
		j.reservation.Shrink(memory.HeapFactor * j.spanMemory)
	}
}

func explainBusy(name string, err error) error {
	if errors.Is(err, memory.ErrBusy) {
		return api.Errorf(api.Busy, "%s cannot be read now: %v", name, err).
			WithHint("try again when they have ended; nothing was imported")
	}
	return err
}
