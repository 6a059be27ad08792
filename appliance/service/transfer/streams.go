package transfer

import (
	"context"
	"io"
	"net"
	"sync"
	"time"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer/diskfile"
	"lunar/datapath/wire/nbd"
)

// find returns a running transfer.
func (t *transferRegistry) find(id string) (*imageTransfer, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if one := t.all[id]; one != nil {
		return one, nil
	}
	return nil, api.Errorf(api.NotFound, "that import or export has already ended, or runs on another node").
		WithHint("a reverse proxy has to send all its connections to one node, and must not buffer responses")
}

// TransferImage returns the image of a running transfer, as VOLUME/PATH.
func (svc *Service) TransferImage(id string) (string, error) {
	t, err := svc.registry.find(id)
	if err != nil {
		return "", err
	}
	return t.v.Name() + "/" + t.path, nil
}

// Export returns what a transfer's socket serves, for a caller in this process. Its writes must have ended
// before FinishTransfer, and fail once the transfer was dropped.
func (svc *Service) Export(id string) (nbd.Export, error) {
	t, err := svc.registry.find(id)
	if err != nil {
		return nil, err
	}
	return t.export, nil
}

// DialTransfer connects to a running transfer's NBD server.
func (svc *Service) DialTransfer(ctx context.Context, id string) (net.Conn, error) {
	t, err := svc.registry.find(id)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, "unix", t.point.Socket)
}

// Download writes an image to the writer that begin returns, unless that is nil. taken is the instant that it shows, or
// zero if it may show several.
func (svc *Service) Download(
	ctx context.Context, image string, unverified bool, begin func(int64, time.Time) io.Writer,
) error {
	order := api.Transfer{Image: image, Export: true, Unverified: unverified}
	return svc.Transfer(ctx, order, func(p api.TransferPoint) error {
		t, err := svc.registry.find(p.ID)
		if err != nil {
			return err
		}
		if t.servesLiveImage() {
			p.Taken = time.Time{}
		}
		to := begin(p.Size, p.Taken)
		if to == nil {
			return svc.DropTransfer(ctx, p.ID)
		}
		if err := t.send(ctx, to); err != nil {
			return err
		}
		if _, err = svc.FinishTransfer(ctx, p.ID); api.CodeOf(err) == api.NotFound {
			return nil // the client has left after the last byte, which drops the transfer
		}
		return err
	})
}

// send writes the exported image. Without a clone it withholds the last byte if a host has logged in
// meanwhile, so that the copy cannot pass for a whole one.
func (t *imageTransfer) send(ctx context.Context, to io.Writer) error {
	p := t.point
	// StreamOut may leave a write pending, which a pipe allows and a response does not.
	r, w := io.Pipe()
	var reading sync.WaitGroup
	reading.Go(func() {
		w.CloseWithError(diskfile.StreamOut(ctx, diskfile.Endpoint{Socket: p.Socket, Name: p.Name}, p.Size, w))
	})
	defer func() { _ = r.Close(); reading.Wait() }()
	last := min(1, p.Size)
	_, err := io.CopyN(to, r, p.Size-last)
	if err == nil && t.servesLiveImage() {
		err = t.checkUnused(ctx)
	}
	if err == nil {
		_, err = io.CopyN(to, r, last)
	}
	return err
}
