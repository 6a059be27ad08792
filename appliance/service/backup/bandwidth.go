package backup

import (
	"context"
	"io"

	"lunar/appliance/api"
	"lunar/appliance/node/operation"
	"lunar/appliance/service/backup/destination"
	"lunar/internal/pace"
)

// newPacer returns the pacer for the bandwidth of a request, or refuses that.
func newPacer(bytesPerSecond int64) (*pace.Pacer, error) {
	return pace.New(bytesPerSecond), api.CheckBandwidth(bytesPerSecond)
}

// restoreMeter shows how far the writes of a restore have come, and holds them to its bandwidth.
type restoreMeter struct {
	job   *operation.Job
	pacer *pace.Pacer // may be nil
}

// pacedStore holds the reads from a destination to a bandwidth.
type pacedStore struct {
	destination.Store
	pacer *pace.Pacer
}

// Open implements destination.Store.
func (s pacedStore) Open(ctx context.Context, name, version string) (io.ReadCloser, error) {
	r, err := s.Store.Open(ctx, name, version)
	if err != nil {
		return nil, err
	}
	return pacedReader{r, func(n int) { _ = s.pacer.Wait(ctx, int64(n)) }}, nil
}

// pacedReader adds no error of its own, which could be taken for damage. The destination's reader ends with
// the same context.
type pacedReader struct {
	io.ReadCloser
	wait func(n int)
}

// Read implements io.Reader.
func (r pacedReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.wait(n)
	return n, err
}
