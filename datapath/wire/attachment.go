package wire

import (
	"context"
	"sync"
	"time"

	"lunar/datapath/protocol"
)

// attachedImage is an image that this node has attached, or is attaching, through a Client.
type attachedImage struct {
	number uint32
	h      protocol.Holder
	first  chan protocol.Grant // receives the first grant; capacity 1

	mu      sync.Mutex // guards what follows
	granted bool
	recalls map[uint64]*activeRecall // by number, until a grant ends them
}

// activeRecall is a recall that the holder is executing or has answered.
type activeRecall struct {
	cancel context.CancelFunc
	done   chan struct{} // closed when err is set
	err    error
}

func newAttachedImage(number uint32, h protocol.Holder) *attachedImage {
	return &attachedImage{number: number, h: h, first: make(chan protocol.Grant, 1), recalls: map[uint64]*activeRecall{}}
}

// grant passes the first grant to Attach and later ones to the holder. If g ends a recall that is
// still running, grant cancels it and waits first, so that the holder never sees a recall after its
// end.
func (a *attachedImage) grant(g protocol.Grant) {
	a.mu.Lock()
	if !a.granted {
		a.granted = true
		a.mu.Unlock()
		a.first <- g
		return
	}
	r := a.recalls[g.Ends]
	delete(a.recalls, g.Ends)
	a.mu.Unlock()
	if r != nil {
		r.cancel()
		<-r.done
	}
	a.h.Publish(g)
}

// failed reports whether the holder has answered with an error.
func (r *activeRecall) failed() bool {
	select {
	case <-r.done:
		return r.err != nil
	default:
		return false
	}
}

// recall makes the holder return a range. A repeated message makes it try again only after a
// failure. answer receives the result, on another goroutine if run starts one.
func (a *attachedImage) recall(ctx context.Context, m protocol.Recall, waitLimit time.Duration, run func(func()), answer func(error)) {
	a.mu.Lock()
	r, known := a.recalls[m.Number]
	if known = known && !r.failed(); !known {
		r = &activeRecall{done: make(chan struct{})}
		if waitLimit > 0 {
			ctx, r.cancel = context.WithTimeout(ctx, waitLimit)
		} else {
			ctx, r.cancel = context.WithCancel(ctx)
		}
		a.recalls[m.Number] = r
	}
	a.mu.Unlock()
	if known {
		select {
		case <-r.done:
			answer(r.err)
		default: // it will be answered
		}
		return
	}
	run(func() {
		defer r.cancel()
		r.err = a.h.Recall(ctx, m)
		close(r.done)
		answer(r.err)
	})
}
