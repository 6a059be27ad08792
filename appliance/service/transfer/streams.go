package transfer

import (
	"cmp"
	"context"
	"io"
	"net"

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
	return nil, api.Errorf(api.NotFound, "that import or export has ended already, or runs on another node")
}

// TransferVolume implements server.Streams.
func (svc *Service) TransferVolume(id string) (string, error) {
	t, err := svc.registry.find(id)
	if err != nil {
		return "", err
	}
	return t.v.Name(), nil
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

// DialTransfer implements server.Streams.
func (svc *Service) DialTransfer(ctx context.Context, id string) (net.Conn, error) {
	t, err := svc.registry.find(id)
	if err != nil {
		return nil, err
	}
	return new(net.Dialer).DialContext(ctx, "unix", t.point.Socket)
}

// Download implements server.Streams.
func (svc *Service) Download(ctx context.Context, image string, begin func(size int64) io.Writer) error {
	return svc.Transfer(ctx, api.Transfer{Image: image, Export: true}, func(p api.TransferPoint) error {
		// StreamOut may leave a write pending, which a pipe allows and a response does not.
		r, w := io.Pipe()
		read := make(chan error, 1)
		go func() {
			read <- diskfile.StreamOut(ctx, diskfile.Endpoint{Socket: p.Socket, Name: p.Name}, p.Size, w)
			_ = w.Close()
		}()
		sent, err := io.Copy(begin(p.Size), r)
		_ = r.Close()
		if err = cmp.Or(err, <-read); sent < p.Size {
			return cmp.Or(err, io.ErrUnexpectedEOF)
		}
		if _, err = svc.FinishTransfer(ctx, p.ID); api.CodeOf(err) == api.NotFound {
			return nil // the client has left after the last byte, which drops the transfer
		}
		return err
	})
}
