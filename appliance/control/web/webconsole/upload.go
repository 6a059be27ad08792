package webconsole

import (
	"cmp"
	"context"
	"errors"
	"io"
	"strings"

	"lunar/appliance/api"
	"lunar/appliance/service/transfer/diskfile"
)

// Upload implements server.Console. It accepts only raw images: the other formats need qemu-img,
// which must not parse an untrusted file with lunard's privileges.
func (w *Service) Upload(ctx context.Context, u api.Upload, body io.Reader) (image api.Image, err error) {
	stream, err := openUpload(ctx, u, body)
	if err != nil {
		return image, err
	}
	err = w.transfers.Transfer(ctx, api.Transfer{Image: u.Image, Size: u.Size}, func(p api.TransferPoint) error {
		if u.DryRun {
			return w.transfers.DropTransfer(ctx, p.ID)
		}
		err := stream.Import(ctx, u.Size, p.Size, diskfile.Endpoint{Socket: p.Socket, Name: p.Name})
		if err == nil {
			image, err = w.transfers.FinishTransfer(ctx, p.ID)
		}
		return err
	})
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Exists {
		return image, api.Errorf(e.Code, "%s", e.Message).WithHint("choose another name")
	}
	return image, err
}

// openUpload opens body as a raw image. It refuses other formats with advice for a browser's user.
func openUpload(ctx context.Context, u api.Upload, body io.Reader) (*diskfile.Stream, error) {
	const hint = "the console takes raw images and ISO files: unpack it, convert it with " +
		"`qemu-img convert -O raw`, or copy it to a node for `lunarctl image import`"
	name := cmp.Or(u.File, "the file")
	switch {
	case u.Size <= 0:
		return nil, api.Errorf(api.Invalid, "%s is empty", name)
	case u.Raw:
		return diskfile.OpenStream(ctx, name, body, diskfile.Raw)
	case diskfile.ByName(name) == diskfile.VHD: // a fixed VHD has its signature only at the end
		return nil, api.Errorf(api.Invalid, "%s is a VHD", name).WithHint(hint)
	}
	stream, err := diskfile.OpenStream(ctx, name, body, "")
	if e, ok := errors.AsType[*api.Error](err); ok && e.Code == api.Invalid {
		found, _, _ := strings.Cut(e.Message, "; through a pipe")
		return nil, api.Errorf(e.Code, "%s", found).WithHint(hint)
	}
	return stream, err
}
