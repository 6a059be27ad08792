package site

import (
	"context"
	"testing"

	"lunar/internal/progress"
)

// More reports arrive than the headers of one response may have bytes for.
func TestProgressReachesTheCaller(t *testing.T) {
	t.Parallel()
	a, b := pairedClusters(t)
	link, heard, ended := a.connect("b", ""), make(chan struct{}), make(chan error, 1)
	ctx, cancel := context.WithCancel(progress.OnReport(t.Context(), func() { heard <- struct{}{} }))
	defer cancel()
	go func() {
		_, err := Call[any](ctx, link, "/wait", "")
		ended <- err
	}()
	work := <-b.holding
	for range maxHeaderBytes / 10 {
		progress.Report(work)
		select {
		case <-heard:
		case err := <-ended:
			t.Fatal(err)
		}
	}
	cancel()
	<-ended
	<-work.Done()
	progress.Report(work) // the response may be complete by now
}
