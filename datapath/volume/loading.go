package volume

import (
	"context"
	"errors"
	"time"

	"lunar/datapath/protocol"
)

// A coordinator refuses an image's I/O with protocol.ErrLoading while it reads the extent map, which may take minutes.
// The image's calls then wait in the retryQueue, where they take no worker and can be cancelled, and the monitor asks
// the coordinator for them. As in an outage, an initiator's change that has become late gets its ErrLate only when a
// retry can succeed. Options.Redirected counts from the coordinator's last answer.

// askLimit bounds one question whether an image is still loading.
const askLimit = time.Second

// loadingState is a coordinator's last answer that an image is loading. It is immutable.
type loadingState struct {
	term *term // nil once a later answer has ended the wait
	at   time.Time
}

func (im *Image) recordLoading(t *term) { im.loading.Store(&loadingState{term: t, at: time.Now()}) }

// isLoading reports whether the image's calls wait for the coordinator of t.
func (im *Image) isLoading(t *term) bool {
	state := im.loading.Load()
	return state != nil && state.term == t
}

// FailLoadingImages makes the calls that wait for an extent map fail with ErrOffline, now and later. A node that stops
// needs that: a program's call has no other limit, and would keep its image open and the volume mounted.
func (v *Volume) FailLoadingImages() {
	if !v.failsLoading.Swap(true) {
		v.retryDue(time.Now())
	}
}

// queueLimit returns how many calls the volume may have for the image to get another one. Loading images leave half of
// Options.Queue to the others.
func (im *Image) queueLimit() int64 {
	if im.isLoading(im.v.term.Load()) {
		return int64(im.v.opts.Queue+1) / 2
	}
	return int64(im.v.opts.Queue)
}

// waitDeadline returns when the call has waited too long.
func (rc *remoteCall) waitDeadline() time.Time {
	v, deadline := rc.im.v, rc.deadline
	if state := rc.im.loading.Load(); state != nil && state.at.Add(v.opts.Redirected).After(deadline) {
		deadline = state.at.Add(v.opts.Redirected)
	}
	return v.waitDeadline(deadline)
}

// loadingImages lists the images that wait for the present coordinator.
func (v *Volume) loadingImages() (loading []*Image) {
	t := v.term.Load()
	for _, im := range v.openImages() {
		if im.isLoading(t) {
			loading = append(loading, im)
		}
	}
	return loading
}

// askLoading asks the coordinator about each loading image, and resumes the calls of those that are ready. After any
// other error the calls find out for themselves. It runs on a worker.
func (v *Volume) askLoading(ctx context.Context) {
	loading := v.loadingImages()
	inParallel(len(loading), func(i int) {
		im := loading[i]
		t, a, _ := im.route()
		if a == nil {
			return
		}
		limited, cancel := context.WithTimeout(ctx, askLimit)
		defer cancel()
		limited, done := t.begin(limited)
		defer done()
		if _, _, err := t.c.Mapped(limited, a.call, 0); errors.Is(err, protocol.ErrLoading) {
			im.recordLoading(t)
			return
		}
		im.loading.Store(&loadingState{at: im.loading.Load().at})
		v.retryImage(im)
	})
}
